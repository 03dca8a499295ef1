{{- $ingress := .Values.console.ingress }}
{{- if $ingress.enabled }}
{{- $name := include "stele.name" . }}
{{- $scheme := include "stele.httpScheme" . }}
{{- $host := required "console.ingress.host is required" $ingress.host }}
# A login is known only to the node that has accepted it, and ingress controllers have no common way to keep a browser on one
# pod. The service therefore leads to the first pod only.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-console
  labels: {{- include "stele.labels" . | nindent 4 }}
spec:
  # The console is needed most while the node is not in sync.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-0
  ports:
    - {name: {{ $scheme }}, appProtocol: {{ $scheme }}, port: 9644}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}-console
  labels: {{- include "stele.labels" . | nindent 4 }}
  annotations:
    {{- merge dict $ingress.annotations (dict "nginx.ingress.kubernetes.io/backend-protocol" (upper $scheme)) | toYaml | nindent 4 }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls:
    - hosts: [{{ quote $host }}]
      {{- with $ingress.tlsSecretName }}
      secretName: {{ quote . }}
      {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          - path: {{ include "stele.consolePath" . | quote }}
            pathType: Prefix
            backend:
              service: {name: {{ $name }}-console, port: {number: 9644}}
{{- end }}
