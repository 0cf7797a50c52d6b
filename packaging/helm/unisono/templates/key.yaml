{{- $cluster := include "unisono.name" . }}
{{- /*
A job generates the key, because Helm stores and prints whatever a template renders. The Secret is
no part of the release, so a rollback cannot undo a rotation, and the volumes keep their key after
`helm uninstall`. An upgrade needs the job if it adds this chart to another as a dependency.
*/}}
{{- $name := print $cluster "-keygen" }}
{{- $isSuffixed := not (or .Chart.IsRoot .Values.nameOverride .Values.fullnameOverride) }}
{{- if and (or $isSuffixed (not .Values.keySecret)) (not (include "unisono.installedName" .)) }}
{{- $hook := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-weight" "-3" }}
{{- $_ := set $hook "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "unisono.metadata" (list $ $name "key" $hook) | nindent 2 }}
data: {{- (.Files.Glob "scripts/{keygen,common}.py").AsConfig | nindent 2 }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "unisono.metadata" (list $ $name "key" $hook) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "unisono.metadata" (list $ $name "key" $hook) | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list]}
  {{- if not .Values.keySecret }}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "unisono.metadata" (list $ $name "key" $hook) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name | quote }} }
subjects:
  - {kind: ServiceAccount, name: {{ $name | quote }} }
---
apiVersion: batch/v1
kind: Job
{{- $hook = merge (dict "helm.sh/hook-weight" "-2" "helm.sh/hook-output-log-policy" "hook-failed") $hook }}
metadata: {{- include "unisono.metadata" (list $ $name "key" $hook) | nindent 2 }}
spec:
  backoffLimit: 1
  ttlSecondsAfterFinished: 3600
  template:
    metadata: {{- include "unisono.podMetadata" (list . "key") | nindent 6 }}
    spec:
      {{- include "unisono.pod" . | nindent 6 }}
      serviceAccountName: {{ $name | quote }}
      restartPolicy: Never
      containers:
        - name: keygen
          {{- include "unisono.container" . | nindent 10 }}
          {{- include "unisono.smallResources" . | nindent 10 }}
          {{- /* Argo CD would take a Secret that has our labels, but no manifest, for a leftover. */}}
          {{- $keep := dict "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" "argocd.argoproj.io/compare-options" "IgnoreExtraneous" }}
          {{- $secret := include "unisono.metadata" (list . (include "unisono.keySecret" .) "key" $keep) | fromYaml }}
          command:
            - python3
            - /scripts/keygen.py
            - {{ $cluster | quote }}
            - {{ ternary .Release.Name $cluster $isSuffixed | quote }}
            - {{ ternary "null" (toJson $secret) (not (empty .Values.keySecret)) | quote }}
          volumeMounts:
            - {name: scripts, mountPath: /scripts}
      volumes:
        - {name: scripts, configMap: {name: {{ $name | quote }} }}
{{- end }}
