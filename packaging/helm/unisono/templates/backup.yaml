{{- if .Values.backup.schedule }}
{{- $name := print .Release.Name "-backups" }}
{{- $labels := include "unisono.labels" (list . "backups") }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec: {{- include "unisono.claim" .Values.backup.storage | nindent 2 }}
---
# An idle pod through which `kubectl exec` reads the backups. It also binds the claim, for which
# `helm --wait` would otherwise wait until the first backup.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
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
        - {name: backups, persistentVolumeClaim: {claimName: {{ $name }} }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  labels: {{- $labels | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that hangs would prevent all later ones.
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels: {{- include "unisono.labels" (list . "backup") | nindent 12 }}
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
              resources: {{- toYaml .Values.resources | nindent 16 }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: key, mountPath: /key}
                - {name: scripts, mountPath: /scripts}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: {{ $name }} }}
            - {{ include "unisono.keyVolume" . }}
            - {{ include "unisono.scriptsVolume" . }}
            - {name: tmp, emptyDir: {medium: Memory}}
{{- end }}
