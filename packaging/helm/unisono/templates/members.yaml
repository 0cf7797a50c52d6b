{{- $name := include "unisono.name" . }}
{{- $labels := include "unisono.labels" (list . "member") }}
apiVersion: v1
kind: Service
metadata: {{- include "unisono.metadata" (list $ $name "member") | nindent 2 }}
spec:
  clusterIP: None
  # The members must find each other before they can be ready.
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: clients, port: 7001}
    - {name: probes, port: 7002}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "unisono.metadata" (list $ (print $name "-scripts") "member") | nindent 2 }}
data: {{- (.Files.Glob "scripts/*.py").AsConfig | nindent 2 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "unisono.metadata" (list $ $name "member") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
{{- $annotations := dict "unisono/replicas" (toString .Values.replicas) "unisono/chart" .Chart.Name }}
{{- $_ := set $annotations "unisono/template" (include "unisono.memberDigest" .) }}
metadata: {{- include "unisono.metadata" (list $ $name "member" $annotations) | nindent 2 }}
spec:
  serviceName: {{ $name | quote }}
  replicas: {{ .Values.replicas }}
  # The first member cannot become ready on its own.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {{- include "unisono.claim" .Values.storage | nindent 8 }}
  template: {{- include "unisono.member" . }}

{{- define "unisono.member" }}
{{- $name := include "unisono.name" . }}
{{- $labels := include "unisono.labels" (list . "member") }}
    metadata: {{- include "unisono.podMetadata" (list . "member") | nindent 6 }}
    spec:
      {{- include "unisono.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      # A preferred spread would have no effect on nodes that lack a zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- $labels | nindent 20 }}
      topologySpreadConstraints:
        {{- if eq .Values.spread "DoNotSchedule" }}
        - {{- include "unisono.nodeLimit" . | nindent 10 }}
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
        {{- end }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
      containers:
        - name: member
          {{- include "unisono.container" . | nindent 10 }}
          command: [python3, /scripts/start.py{{ if .Values.restore }}, --restore{{ end }}]
          env:
            {{- $own := dict "UNISONO_MEMBER_NAME" $name "UNISONO_MEMBER_PEERS" (include "unisono.peers" .) }}
            {{- $_ := merge $own (dict "UNISONO_MEMBER_KEY_FILE" "/key/key" "UNISONO_MEMBER_DATA_DIR" "/data/member") }}
            {{- /* Server-side apply refuses a variable that is listed twice. */}}
            {{- $env := .Values.env | default dict }}
            {{- range $variable, $path := dict "UNISONO_MACHINE" "spec.nodeName" "POD_IPS" "status.podIPs" }}
            {{- if not (hasKey $env $variable) }}
            - {name: {{ $variable }}, valueFrom: {fieldRef: {fieldPath: {{ $path }}}}}
            {{- end }}
            {{- end }}
            {{- range $variable, $value := $env }}{{ $_ := set $own $variable $value }}{{ end }}
            {{- range $variable, $value := $own }}
            - {name: {{ $variable | quote }}, value: {{ $value | quote }} }
            {{- end }}
          ports:
            - {name: peers, containerPort: 7000, protocol: UDP}
            - {name: clients, containerPort: 7001}
            - {name: probes, containerPort: 7002}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          # A pod has started once it votes, and for a voter this command changes nothing. When the
          # cluster grows, the old members are therefore restarted only after the new ones can
          # stand in for them. The limit leaves hours for a restore or a transfer.
          startupProbe:
            exec:
              command: [sh, -c, 'exec unisono admin add-member /data/member "$HOSTNAME.{{ $name }}:7000"']
            periodSeconds: 3
            timeoutSeconds: 60
            failureThreshold: 3600
          livenessProbe:
            httpGet: {path: /livez, port: probes}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: probes}
            # Replacing all pods before DNS lists the first would leave clients no address that
            # works. `minReadySeconds` would hold back only an upgrade, and not a drain.
            initialDelaySeconds: {{ add .Values.dnsCacheSeconds 3 }}
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: key, mountPath: /key}
            - {name: scripts, mountPath: /scripts}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {{ include "unisono.keyVolume" . }}
        - {{ include "unisono.scriptsVolume" . }}
        - {name: tmp, emptyDir: {medium: Memory}}
{{- end }}
