{{- $name := include "stele.name" . }}
# Clients bootstrap from this service.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "stele.labels" . | nindent 4 }}
spec:
  selector: {{- include "stele.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 9092}
    - {name: registry, port: 8081}
---
# Nodes must resolve each other's names before any of them can be ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{- include "stele.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "stele.selector" . | nindent 4 }}
  ports:
    - {name: internal, port: 9091}
    - {name: client, port: 9092}
    - {name: controller, port: 9093}
    - {name: http, port: 9644}
    - {name: registry, port: 8081}
{{- $external := .Values.externalAccess }}
{{- range $id := until (ternary 0 (int .Values.replicas) (empty $external.type)) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $id }}-external
  labels: {{- include "stele.labels" $ | nindent 4 }}
  annotations:
    {{- range $key, $value := $external.annotations }}
    {{ $key }}: {{ toString $value | replace "{id}" (toString $id) | quote }}
    {{- end }}
spec:
  type: {{ $external.type }}
  externalTrafficPolicy: {{ $external.externalTrafficPolicy }}
  # A node may lead partitions while other replicas on it are still catching up.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $id }}
  ports:
    - name: external
      port: {{ $external.port }}
      targetPort: 9094
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.firstNodePort $id }}
      {{- end }}
{{- end }}
