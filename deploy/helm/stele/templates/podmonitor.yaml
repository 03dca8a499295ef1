{{- if .Values.podMonitor.enabled }}
{{- $scheme := include "stele.httpScheme" . }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "stele.name" . }}
  labels: {{- merge dict .Values.podMonitor.labels (include "stele.labels" . | fromYaml) | toYaml | nindent 4 }}
spec:
  # The alert rules expect job="stele".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "stele.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      scheme: {{ $scheme }}
      interval: {{ quote .Values.podMonitor.interval }}
      # By default the instance is the pod's address, and each restart would begin new series.
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
      {{- if and .Values.tls.enabled (eq $scheme "https") }}
      tlsConfig:
        # Prometheus connects to the pod's address, which is not in the certificate.
        serverName: {{ include "stele.service" . }}
        ca:
          secret: {name: {{ include "stele.tlsSecret" . | quote }}, key: ca.crt}
      {{- end }}
{{- end }}
