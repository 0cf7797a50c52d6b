{{- $cluster := include "unisono.name" . }}
{{- if .Values.backup.schedule }}
{{- $name := print $cluster "-backups" }}
{{- $labels := include "unisono.labels" (list . "backups") }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{- include "unisono.metadata" (list $ $name "backups" (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
spec: {{- include "unisono.claim" .Values.backup.storage | nindent 2 }}
---
# An idle pod through which `kubectl exec` reads the backups. It also binds the claim, for which
# `helm --wait` would otherwise wait until the first backup.
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "unisono.metadata" (list $ $name "backups") | nindent 2 }}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata: {{- include "unisono.podMetadata" (list . "backups") | nindent 6 }}
    spec:
      {{- include "unisono.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      containers:
        - name: backups
          {{- include "unisono.container" . | nindent 10 }}
          {{- include "unisono.smallResources" . | nindent 10 }}
          command: [sleep, infinity]
          workingDir: /backups
          volumeMounts:
            - {name: backups, mountPath: /backups}
      volumes:
        - {name: backups, persistentVolumeClaim: {claimName: {{ $name | quote }} }}
---
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "unisono.metadata" (list $ (print $cluster "-backup") "backups") | nindent 2 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that hangs would prevent all later ones.
      activeDeadlineSeconds: 3600
      template:
        metadata: {{- include "unisono.podMetadata" (list . "backup") | nindent 10 }}
        spec:
          {{- include "unisono.pod" . | nindent 10 }}
          automountServiceAccountToken: false
          restartPolicy: Never
          # Only one node can mount the volume.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels: {{- $labels | nindent 22 }}
          containers:
            - name: backup
              {{- include "unisono.container" . | nindent 14 }}
              command: [python3, /scripts/backup.py, {{ include "unisono.url" . | quote }}, {{ .Values.backup.keep | quote }}]
              workingDir: /backups
              # Verifying a backup loads its objects, as a member does.
              resources: {{- mergeOverwrite (deepCopy (.Values.resources | default dict)) (.Values.backup.resources | default dict) | toYaml | nindent 16 }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: key, mountPath: /key}
                - {name: scripts, mountPath: /scripts}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: {{ $name | quote }} }}
            - {{ include "unisono.keyVolume" . }}
            - {{ include "unisono.scriptsVolume" . }}
            - {name: tmp, emptyDir: {medium: Memory}}
{{- end }}
