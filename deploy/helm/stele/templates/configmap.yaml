{{- $name := include "stele.name" . }}
{{- $external := .Values.externalAccess }}
{{- $replication := include "stele.replication" . | fromJson }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "stele.labels" . | nindent 4 }}
data:
  controllers: {{ quote .Values.controllers }}
  client.properties: |
    {{- include "stele.clientSettings" . | nindent 4 }}
  {{- if .Values.apply }}
  cluster.yaml: |
    {{- include "stele.clusterFile" . | nindent 4 }}
  {{- end }}
  {{- range $id := until (int .Values.replicas) }}
  {{- $host := printf "%s-%d.%s" $name $id (include "stele.domain" $) }}
  {{- $controller := lt $id (int $.Values.controllers) }}
  {{ $name }}-{{ $id }}.properties: |
    node.id={{ $id }}
    process.roles=broker{{ if $controller }},controller{{ end }}
    listeners=CLIENT://:9092,INTERNAL://:9091{{ if $external.type }},EXTERNAL://:9094{{ end }}{{ if $controller }},CONTROLLER://:9093{{ end }}
    advertised.listeners=CLIENT://{{ $host }}:9092,INTERNAL://{{ $host }}:9091
    {{- if $external.type -}}
    ,EXTERNAL://{{ required "externalAccess.host is required" $external.host | replace "{id}" (toString $id) }}:
    {{- ternary (add $external.firstNodePort $id) (int $external.port) (eq $external.type "NodePort") }}
    {{- end }}
    controller.quorum.voters={{ include "stele.voters" $ }}
    default.replication.factor={{ $replication.factor }}
    min.insync.replicas={{ $replication.minISR }}
    {{- include "stele.settings" $ | trim | nindent 4 }}
  {{- end }}
