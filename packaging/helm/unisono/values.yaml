# Required. Build it from the Dockerfile and push it to your registry; none is published.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# NAME, with which all names start, is the release's name, or RELEASE-unisono in a dependency (with
# its alias, if it has one). `nameOverride` sets the suffix, and `fullnameOverride` all of it.
# It cannot change after the installation.
nameOverride: ""
fullnameOverride: ""
# For `condition: unisono.enabled` in a parent chart. This chart ignores it.
enabled: true
# Of a parent's `global`, the chart adds `labels` and `imagePullSecrets` to its own.
global: {}

# For all resources. The labels are also on the pods.
commonLabels: {}
commonAnnotations: {}
# For all pods.
podLabels: {}
podAnnotations: {}
# Additions for all pods but the members. A job never ends if a mesh adds an ordinary sidecar to it.
jobs:
  podLabels: {}
  podAnnotations: {}
  # The job that writes a backup has `backup.resources` instead.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 256Mi}

# The number of members: 1, 3, 5 or 7.
replicas: 3
# Refuse `kubectl scale`, which bypasses the chart's checks. This needs the right to create
# a ValidatingAdmissionPolicy.
admissionPolicy: true

# The members' memory and volumes hold 128 MiB of objects. A CPU limit can pause a member for
# longer than the others wait, so there is none.
resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 512Mi}
# Kubernetes refuses to change this later. Enlarge the claims themselves instead.
storage: {size: 1Gi, class: ""}

# An existing Secret with the cluster key under `key`. By default, `helm install` generates
# NAME-key unless it exists, and Helm never changes or deletes that.
keySecret: ""
# Each client gets a Secret NAME-client-CLIENT. The list holds options of
# `unisono auth credentials`, as in `billing: [--write, billing/]`.
clients:
  app: []
# When a CronJob renews their credentials. Warnings start 30 days before an expiry, so a client's
# `--days` must exceed this interval by more than 30.
renewal: {schedule: "17 4 * * *"}

# Limit who can connect to the members. The chart's own pods always can, and egress stays open.
networkPolicy:
  enabled: false
  # Entries for `from`: who may use port 7001, by default all pods of this namespace.
  clients: [{podSelector: {}}]
  # The same for the metrics, on port 7002.
  monitoring:
    - {namespaceSelector: {}, podSelector: {matchLabels: {app.kubernetes.io/name: prometheus}}}
  extraIngress: []

# Wait for a backup instead of starting an empty cluster.
restore: false
backup:
  schedule: ""  # in cron's format
  keep: 7
  resources: {}  # where they differ from the members'
  storage: {size: 2Gi, class: ""}

# These need the Prometheus operator. The alerts cover all clusters, so enable them only once.
# The alert for a missing backup also needs kube-state-metrics.
monitoring: {serviceMonitor: false, alerts: false, labels: {}}

# A new pod serves clients at once, but counts as ready only when DNS caches must have its address.
dnsCacheSeconds: 30
# Members prefer separate nodes, and stay pending rather than give one node a majority. That needs
# three nodes. ScheduleAnyway lifts the limit; `unisono doctor` then warns of such a node.
spread: DoNotSchedule
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Set this to null where the platform assigns user IDs, as OpenShift does.
user: 1000
# Variables for the members, which replace the chart's own of the same name, as in
# `UNISONO_MEMBER_FAILOVER_TIMEOUT: "1"`.
env: {}
