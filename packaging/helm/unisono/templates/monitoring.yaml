{{- $cluster := include "unisono.name" . }}
{{- $members := include "unisono.labels" (list . "member") }}
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- include "unisono.metadata" (list $ $cluster "member" dict .Values.monitoring.labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- $members | nindent 6 }}
  endpoints:
    - port: probes
      interval: 15s
      # The alerts need a job for each cluster, and an instance that outlives a pod's address.
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ .Release.Namespace }}/{{ $cluster }} }
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        # The alerts aggregate over `instance` only, so no other label may tell the members apart.
        - {action: labeldrop, regex: pod}
        {{- if .Values.backup.schedule }}
        # This tells UnisonoBackupMissing which CronJob to expect.
        - {action: replace, targetLabel: backup_cronjob, replacement: {{ $cluster }}-backup}
        {{- end }}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "unisono.metadata" (list $ $cluster "member" dict .Values.monitoring.labels) | nindent 2 }}
spec: {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
