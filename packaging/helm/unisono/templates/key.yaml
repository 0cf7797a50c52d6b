{{- /*
The key is a hook rather than a part of the release, so that a rollback cannot undo a rotation and
the volumes keep their key after `helm uninstall`. Without a connection, as in `helm template`,
`lookup` finds nothing. No key is generated then, because each rendering would replace the last.
*/}}
{{- $name := include "unisono.keySecret" . }}
{{- if and .Release.IsInstall (not .Values.keySecret) }}
{{- $isConnected := lookup "v1" "Secret" .Release.Namespace "" }}
{{- if and $isConnected (not (lookup "v1" "Secret" .Release.Namespace $name)) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "unisono.labels" (list . "key") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-delete-policy: hook-failed
data:
  key: {{ randBytes 32 | sha256sum | b64enc }}
{{- end }}
{{- end }}
