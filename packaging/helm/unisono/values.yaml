# Required. Build it from the Dockerfile and push it to your registry; none is published.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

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
# RELEASE-key unless it exists, and Helm never changes or deletes that.
keySecret: ""
# Each client gets a Secret RELEASE-client-NAME. The list holds options of
# `unisono auth credentials`, as in `billing: [--write, billing/]`.
clients:
  app: []

# Wait for a backup instead of starting an empty cluster.
restore: false
backup:
  schedule: ""  # in cron's format
  keep: 7
  storage: {size: 2Gi, class: ""}

# These need the Prometheus operator. The alerts cover all clusters, so enable them only once.
monitoring: {serviceMonitor: false, alerts: false, labels: {}}

# A new pod serves clients at once, but counts as ready only when DNS caches must have its address.
dnsCacheSeconds: 30
# A member stays pending rather than share a node while another has fewer, even one that is
# cordoned or tainted. With fewer usable nodes than members, choose ScheduleAnyway.
spread: DoNotSchedule
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Set this to null where the platform assigns user IDs, as OpenShift does.
user: 1000
# Further variables for the members, as in `UNISONO_MEMBER_FAILOVER_TIMEOUT: "1"`.
env: {}
