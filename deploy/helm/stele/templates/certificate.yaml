{{- with .Values.tls.issuerRef }}
{{- $names := include "stele.certificateNames" $ | fromJson }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "stele.name" $ }}
  labels: {{- include "stele.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "stele.tlsSecret" $ }}
  issuerRef: {{- toYaml . | nindent 4 }}
  commonName: {{ include "stele.name" $ }}
  dnsNames: {{- toYaml $names.dns | nindent 4 }}
  {{- with $names.ips }}
  ipAddresses: {{- toYaml . | nindent 4 }}
  {{- end }}
  # Nodes also present this certificate when they connect to each other.
  usages: [digital signature, key encipherment, server auth, client auth]
{{- end }}
