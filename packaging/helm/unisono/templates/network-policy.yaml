{{- if (.Values.networkPolicy).enabled }}
{{- $members := include "unisono.labels" (list . "member") | fromYaml }}
{{- $policy := .Values.networkPolicy }}
{{- /* These repeat values.yaml, whose additions `helm upgrade --reuse-values` ignores. */}}
{{- $clients := dig "clients" (fromYamlArray "[{podSelector: {}}]") $policy }}
{{- $prometheus := "[{namespaceSelector: {}, podSelector: {matchLabels: {app.kubernetes.io/name: prometheus}}}]" }}
{{- $monitoring := dig "monitoring" (fromYamlArray $prometheus) $policy }}
{{- /* This also keeps each list from being empty, which would admit everything. */}}
{{- $own := dict "podSelector" (dict "matchLabels" (omit $members "app.kubernetes.io/component")) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "unisono.metadata" (list $ (include "unisono.name" .) "member") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ toJson $members }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7000, protocol: UDP}]
      from: [{podSelector: {matchLabels: {{ toJson $members }} }}]
    - ports: [{port: 7001, protocol: TCP}]
      from: {{ prepend $clients $own | toJson }}
    - ports: [{port: 7002, protocol: TCP}]
      from: {{ prepend $monitoring $own | toJson }}
    {{- range $policy.extraIngress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
