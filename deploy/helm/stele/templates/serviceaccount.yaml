apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "stele.name" . }}
  labels: {{- include "stele.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.serviceAccount.annotations | nindent 4 }}
automountServiceAccountToken: false
