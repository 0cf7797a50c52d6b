{{- $name := print .Release.Name "-credentials" }}
{{- $labels := include "unisono.labels" (list . "credentials") }}
{{- $clients := include "unisono.clients" . | fromJson }}
{{- if $clients }}
{{- range $client, $_ := $clients }}
# The job below adds `credentials.pem`.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $.Release.Name }}-client-{{ $client }}
  labels: {{- $labels | nindent 4 }}
data:
  url: {{ include "unisono.url" $ | b64enc }}
---
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [patch]
    resourceNames:
      {{- range $client, $_ := $clients }}
      - {{ $.Release.Name }}-client-{{ $client }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - {kind: ServiceAccount, name: {{ $name }} }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 1
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "unisono.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      containers:
        - name: credentials
          {{- include "unisono.container" . | nindent 10 }}
          {{- include "unisono.smallResources" . | nindent 10 }}
          command: [python3, /scripts/credentials.py, {{ .Release.Name | quote }}, {{ toJson $clients | quote }}]
          volumeMounts:
            - {name: key, mountPath: /key}
            - {name: scripts, mountPath: /scripts}
      volumes:
        - {{ include "unisono.keyVolume" . }}
        - {{ include "unisono.scriptsVolume" . }}
{{- end }}
