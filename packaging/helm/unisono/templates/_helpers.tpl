{{/*
The name of this chart's StatefulSet, if Helm is connected and finds one. A release may have the
chart several times, under aliases. A StatefulSet that does not state its alias matches any.
*/}}
{{- define "unisono.installedName" -}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $isOurs := eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
{{- $isOurs = and $isOurs (dig "annotations" "unisono/replicas" "" .metadata) }}
{{- if and $isOurs (eq (dig "annotations" "unisono/chart" $.Chart.Name .metadata) $.Chart.Name) }}
{{- .metadata.name }}
{{- end }}
{{- end }}
{{- end }}

{{/* A dependency gets a suffix, because its parent's resources are often named after the release. */}}
{{- define "unisono.chooseName" -}}
{{- $installed := include "unisono.installedName" . }}
{{- $name := .Values.fullnameOverride }}
{{- $suffix := .Values.nameOverride }}
{{- if not (or $name $suffix) }}
{{- if or .Chart.IsRoot (eq $installed .Release.Name) }}
{{- $name = .Release.Name }}
{{- end }}
{{- $suffix = .Chart.Name | lower | replace "_" "-" }}
{{- end }}
{{- if not $name }}
{{- $name = print .Release.Name "-" $suffix }}
{{- if gt (len $name) 40 }}
{{- $name = print (trunc 33 $name) "-" (sha256sum $name | trunc 6) }}
{{- end }}
{{- end }}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,38}[a-z0-9])?$" $name) }}
{{- fail (printf "the name %s must start with a letter, and have at most 40 letters, digits and hyphens: set fullnameOverride" $name) }}
{{- end }}
{{- if and $installed (ne $installed $name) }}
{{- fail (printf "renaming %s to %s would replace it with an empty cluster: set fullnameOverride=%s" $installed $name $installed) }}
{{- end }}
{{- $name }}
{{- end }}

{{/* The cluster's name, with which all other names start. It is cached, since it takes a request. */}}
{{- define "unisono.name" -}}
{{- if not .unisonoName }}{{ $_ := set . "unisonoName" (include "unisono.chooseName" .) }}{{ end }}
{{- .unisonoName }}
{{- end }}

{{/* The selector of a component, which cannot change. Takes the root context and the component. */}}
{{- define "unisono.labels" -}}
app.kubernetes.io/name: unisono
app.kubernetes.io/instance: {{ include "unisono.name" (first .) | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* All labels of a component. Takes the same, and further labels. Nothing overrides the selector. */}}
{{- define "unisono.allLabels" -}}
{{- $values := (first .).Values }}
{{- $labels := dict }}
{{- range list ($values.global).labels $values.commonLabels (last .) (include "unisono.labels" (initial .) | fromYaml) }}
{{- range $key, $value := . }}{{ $_ := set $labels $key (toString $value) }}{{ end }}
{{- end }}
{{- toYaml $labels }}
{{- end }}

{{/* Takes the root context, a name, a component, and optionally annotations and then labels. */}}
{{- define "unisono.metadata" -}}
{{- $arguments := concat . (list dict dict) -}}
name: {{ index . 1 | quote }}
labels: {{- include "unisono.allLabels" (list (first .) (index . 2) (index $arguments 4)) | nindent 2 }}
{{- with mergeOverwrite dict ((first .).Values.commonAnnotations | default dict) (index $arguments 3) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* Takes the root context and a component. */}}
{{- define "unisono.podMetadata" -}}
{{- $values := (first .).Values }}
{{- $own := ternary dict ($values.jobs | default dict) (eq (last .) "member") }}
{{- $labels := mergeOverwrite dict ($values.podLabels | default dict) ($own.podLabels | default dict) -}}
labels: {{- include "unisono.allLabels" (append . $labels) | nindent 2 }}
{{- with mergeOverwrite dict ($values.podAnnotations | default dict) ($own.podAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "unisono.keySecret" -}}
{{ .Values.keySecret | default (print (include "unisono.name" .) "-key") }}
{{- end }}

{{/* The headless service resolves to all members, so the URL does not depend on their number. */}}
{{- define "unisono.url" -}}
tls://{{ include "unisono.name" . }}.{{ .Release.Namespace }}.svc:7001
{{- end }}

{{- define "unisono.peers" -}}
{{- $name := include "unisono.name" . }}
{{- range $ordinal := until (int .Values.replicas) -}}
{{ if $ordinal }},{{ end }}{{ $name }}-{{ $ordinal }}.{{ $name }}:7000
{{- end }}
{{- end }}

{{/* The most members that one node may have: a minority, unless the user has opted out. */}}
{{- define "unisono.membersPerNode" -}}
{{ eq .Values.spread "DoNotSchedule" | ternary (max 1 (div .Values.replicas 2)) .Values.replicas }}
{{- end }}

{{/*
With fewer nodes than `minDomains`, the skew is a plain limit for each node. Otherwise it is
relative to the emptiest node, and a dead one would keep a member from its own volume.
*/}}
{{- define "unisono.nodeLimit" -}}
topologyKey: kubernetes.io/hostname
maxSkew: {{ include "unisono.membersPerNode" . }}
minDomains: 1000000
whenUnsatisfiable: DoNotSchedule
{{- end }}

{{/* This changes exactly when the members must restart. */}}
{{- define "unisono.memberDigest" -}}
{{ include "unisono.member" . | fromYaml | toJson | sha256sum }}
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
{{- $secrets := list }}
{{- range concat (.Values.imagePullSecrets | default list) ((.Values.global).imagePullSecrets | default list) }}
{{- $secrets = append $secrets (ternary (dict "name" .) . (kindIs "string" .)) }}
{{- end }}
{{ set (pick .Values "nodeSelector" "tolerations" "priorityClassName") "imagePullSecrets" (uniq $secrets) | toYaml }}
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

{{/* After `helm upgrade --reuse-values`, a value is missing if the previous chart did not have it. */}}
{{- define "unisono.smallResources" -}}
{{- $default := fromYaml "{requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 256Mi}}" -}}
resources: {{- (.Values.jobs).resources | default $default | toYaml | nindent 2 }}
{{- end }}

{{/* The mode is 0440: a member refuses a key that every user can read. */}}
{{- define "unisono.keyVolume" -}}
{name: key, secret: {secretName: {{ include "unisono.keySecret" . | quote }}, defaultMode: 288}}
{{- end }}

{{- define "unisono.scriptsVolume" -}}
{name: scripts, configMap: {name: {{ include "unisono.name" . }}-scripts}}
{{- end }}

{{- define "unisono.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: {storage: {{ .size }} }
{{- with .class }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}
