{{- $v := .Values }}
{{- if $v.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "stele.name" . }}
  labels: {{- include "stele.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "stele.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Only the nodes, and the jobs that add and remove them, reach the internal and the controller listener.
    - from:
        - podSelector:
            matchLabels: {{- include "stele.selector" . | nindent 14 }}
        - podSelector:
            matchLabels: {{- include "stele.jobSelector" . | nindent 14 }}
    - ports: [{port: 9092}, {port: 8081}]
      {{- if $v.networkPolicy.clients }}
      from: {{- toYaml $v.networkPolicy.clients | nindent 8 }}
      {{- else if not $v.sasl.enabled }}
      # Without authentication, whoever connects is an administrator.
      from: [{podSelector: {}}]
      {{- end }}
    - ports: [{port: 9644}]
      {{- with $v.networkPolicy.monitoring }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- if $v.externalAccess.type }}
    - ports: [{port: 9094}]
    {{- end }}
{{- end }}
