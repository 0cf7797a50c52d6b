{{/* The labels of a component. Takes the root context and the component's name. */}}
{{- define "unisono.labels" -}}
app.kubernetes.io/name: unisono
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "unisono.keySecret" -}}
{{ .Values.keySecret | default (print .Release.Name "-key") }}
{{- end }}

{{/* The headless service resolves to all members, so the URL does not depend on their number. */}}
{{- define "unisono.url" -}}
tls://{{ .Release.Name }}.{{ .Release.Namespace }}.svc:7001
{{- end }}

{{- define "unisono.peers" -}}
{{- range $ordinal := until (int .Values.replicas) -}}
{{ if $ordinal }},{{ end }}{{ $.Release.Name }}-{{ $ordinal }}.{{ $.Release.Name }}:7000
{{- end }}
{{- end }}

{{/* The clients as JSON, without those that have been set to null. */}}
{{- define "unisono.clients" -}}
{{- $clients := dict }}
{{- range $name, $options := .Values.clients }}
{{- if kindIs "slice" $options }}{{ $_ := set $clients $name $options }}{{ end }}
{{- end }}
{{- toJson $clients }}
{{- end }}

{{/* What all pods have in common. With "unisono.container", it meets Pod Security `restricted`. */}}
{{- define "unisono.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}
  {{- with .Values.user }}
  runAsUser: {{ int . }}
  runAsGroup: {{ int . }}
  fsGroup: {{ int . }}
  {{- end }}
  # Otherwise each mount would make the rotated keys on the volume writable for the group.
  fsGroupChangePolicy: OnRootMismatch
{{- with pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "unisono.container" -}}
image: {{ required "set `image` to an image that you have built from Unisono's Dockerfile" .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "unisono.smallResources" -}}
resources:
  requests: {cpu: 10m, memory: 32Mi}
  limits: {memory: 256Mi}
{{- end }}

{{/* The mode is 0440: a member refuses a key that every user can read. */}}
{{- define "unisono.keyVolume" -}}
{name: key, secret: {secretName: {{ include "unisono.keySecret" . }}, defaultMode: 288}}
{{- end }}

{{- define "unisono.scriptsVolume" -}}
{name: scripts, configMap: {name: {{ .Release.Name }}-scripts}}
{{- end }}

{{- define "unisono.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: {storage: {{ .size }} }
{{- with .class }}
storageClassName: {{ . }}
{{- end }}
{{- end }}
