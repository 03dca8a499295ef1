apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "stele.name" . }}
  labels: {{- include "stele.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "stele.selector" . | nindent 6 }}
