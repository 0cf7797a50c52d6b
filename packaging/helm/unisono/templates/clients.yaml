{{- $cluster := include "unisono.name" . }}
{{- $name := print $cluster "-credentials" }}
{{- $clients := include "unisono.clients" . | fromJson }}
{{- if $clients }}
{{- range $client, $_ := $clients }}
# The jobs below add `credentials.pem`.
apiVersion: v1
kind: Secret
metadata: {{- include "unisono.metadata" (list $ (print $cluster "-client-" $client) "credentials") | nindent 2 }}
data:
  url: {{ include "unisono.url" $ | b64enc }}
---
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "unisono.metadata" (list $ $name "credentials") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "unisono.metadata" (list $ $name "credentials") | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [patch]
    resourceNames:
      {{- range $client, $_ := $clients }}
      - {{ $cluster }}-client-{{ $client }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "unisono.metadata" (list $ $name "credentials") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - {kind: ServiceAccount, name: {{ $name }} }
---
{{- $hook := dict "helm.sh/hook" "post-install,post-upgrade,post-rollback" "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- $_ := set $hook "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $command := list "python3" "/scripts/credentials.py" $cluster (toJson $clients) }}
apiVersion: batch/v1
kind: Job
metadata: {{- include "unisono.metadata" (list $ $name "credentials" $hook) | nindent 2 }}
spec:
  backoffLimit: 1
  ttlSecondsAfterFinished: 3600
  template: {{- include "unisono.credentialsPod" (list . $command) | nindent 4 }}
---
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "unisono.metadata" (list $ $name "credentials") | nindent 2 }}
spec:
  schedule: {{ (.Values.renewal).schedule | default "17 4 * * *" | quote }}
  # A job that is stuck on a lost node must not hold back the next one.
  concurrencyPolicy: Replace
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      activeDeadlineSeconds: 3600
      template: {{- include "unisono.credentialsPod" (list . (append $command (include "unisono.url" .))) | nindent 8 }}
{{- end }}

{{- /* Takes the root context and a command. */}}
{{- define "unisono.credentialsPod" -}}
{{- $root := first . -}}
metadata: {{- include "unisono.podMetadata" (list $root "credentials") | nindent 2 }}
spec:
  {{- include "unisono.pod" $root | nindent 2 }}
  serviceAccountName: {{ include "unisono.name" $root }}-credentials
  restartPolicy: Never
  containers:
    - name: credentials
      {{- include "unisono.container" $root | nindent 6 }}
      {{- include "unisono.smallResources" $root | nindent 6 }}
      command: {{ toJson (last .) }}
      volumeMounts:
        - {name: key, mountPath: /key}
        - {name: scripts, mountPath: /scripts}
        - {name: tmp, mountPath: /tmp}
  volumes:
    - {{ include "unisono.keyVolume" $root }}
    - {{ include "unisono.scriptsVolume" $root }}
    - {name: tmp, emptyDir: {medium: Memory}}
{{- end }}
