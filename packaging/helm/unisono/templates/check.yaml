{{- $cluster := include "unisono.name" . }}
{{- $name := print $cluster "-check" }}
{{- /*
Argo CD runs this hook before the first sync too, when nothing of the release exists. All that the
job needs is therefore a hook of lower weight.
*/}}
{{- $needed := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-weight" "-1" }}
{{- $_ := set $needed "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "unisono.metadata" (list $ $name "check" $needed) | nindent 2 }}
data: {{- (.Files.Glob "scripts/{check,common}.py").AsConfig | nindent 2 }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "unisono.metadata" (list $ $name "check" $needed) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "unisono.metadata" (list $ $name "check" $needed) | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [list]}
  - {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
  - {apiGroups: [apps], resources: [replicasets/scale], verbs: [patch], resourceNames: [{{ $name | quote }}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "unisono.metadata" (list $ $name "check" $needed) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name | quote }} }
subjects:
  - {kind: ServiceAccount, name: {{ $name | quote }} }
---
# Before the cluster grows, the check scales this up to see if the scheduler has room for members.
apiVersion: apps/v1
kind: ReplicaSet
metadata: {{- include "unisono.metadata" (list $ $name "check" $needed) | nindent 2 }}
spec:
  replicas: 0
  selector:
    matchLabels: {{- include "unisono.labels" (list . "placeholder") | nindent 6 }}
  template:
    metadata: {{- include "unisono.podMetadata" (list . "placeholder") | nindent 6 }}
    spec:
      {{- include "unisono.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 0
      topologySpreadConstraints:
        - {{- include "unisono.nodeLimit" . | nindent 10 }}
          labelSelector:
            matchLabels: {{- omit (include "unisono.labels" (list . "member") | fromYaml) "app.kubernetes.io/component" | toYaml | nindent 14 }}
            matchExpressions:
              - {key: app.kubernetes.io/component, operator: In, values: [member, placeholder]}
      containers:
        - name: placeholder
          {{- include "unisono.container" . | nindent 10 }}
          command: [sleep, infinity]
          resources: {{- toYaml .Values.resources | nindent 12 }}
---
# This runs the new image, so one that cannot be pulled stops the upgrade before any member does.
apiVersion: batch/v1
kind: Job
{{- $hook := set (omit $needed "helm.sh/hook-weight") "helm.sh/hook-output-log-policy" "hook-failed" }}
metadata: {{- include "unisono.metadata" (list $ $name "check" $hook) | nindent 2 }}
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    metadata: {{- include "unisono.podMetadata" (list . "check") | nindent 6 }}
    spec:
      {{- include "unisono.pod" . | nindent 6 }}
      serviceAccountName: {{ $name | quote }}
      restartPolicy: Never
      containers:
        - name: check
          {{- include "unisono.container" . | nindent 10 }}
          {{- include "unisono.smallResources" . | nindent 10 }}
          command: [python3, /scripts/check.py, {{ $cluster | quote }}, {{ .Values.replicas | quote }}]
          args: [{{ include "unisono.membersPerNode" . | quote }}, {{ include "unisono.memberDigest" . | quote }}]
          volumeMounts:
            - {name: scripts, mountPath: /scripts}
      volumes:
        - {name: scripts, configMap: {name: {{ $name | quote }} }}
{{- if .Values.admissionPolicy }}
{{- $policy := printf "%s.%s.unisono" $cluster .Release.Namespace }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{- include "unisono.metadata" (list $ $policy "check") | nindent 2 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }} }
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [{{ $cluster | quote }}]
  validations:
    # Helm changes the annotation together with the number. A Scale has no annotations.
    - expression: >-
        object.spec.?replicas.orValue(0) == oldObject.spec.?replicas.orValue(0) ||
        string(object.spec.?replicas.orValue(0)) ==
        object.metadata.?annotations[?"unisono/replicas"].orValue("")
      message: this could cost the cluster its majority; change `replicas` with `helm upgrade` instead
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{- include "unisono.metadata" (list $ $policy "check") | nindent 2 }}
spec:
  policyName: {{ $policy | quote }}
  validationActions: [Deny]
{{- end }}
