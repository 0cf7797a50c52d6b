{{- $members := include "unisono.labels" (list . "member") }}
{{- $labels := merge (fromYaml $members) .Values.monitoring.labels | toYaml }}
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- $members | nindent 6 }}
  endpoints:
    - port: probes
      interval: 15s
      # The alerts need a job for each cluster, and an instance that outlives a pod's address.
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ .Release.Namespace }}/{{ .Release.Name }} }
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        # The alerts aggregate over `instance` only, so no other label may tell the members apart.
        - {action: labeldrop, regex: pod}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec: {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
