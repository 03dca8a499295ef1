{{/* The parts that the pods of the nodes and of the jobs have in common. */}}

{{- define "stele.podFields" -}}
serviceAccountName: {{ include "stele.name" . }}
# The variables of a service whose name begins with stele or kafka would be read as settings.
enableServiceLinks: false
imagePullSecrets: {{- toYaml .Values.image.pullSecrets | nindent 2 }}
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
nodeSelector: {{- toYaml .Values.nodeSelector | nindent 2 }}
tolerations: {{- toYaml .Values.tolerations | nindent 2 }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "stele.containerFields" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  runAsNonRoot: true
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "stele.env" -}}
# Commands use /etc/stele/profiles/client.properties, so `kubectl exec POD -- stele doctor` needs no flags.
- {name: STELE_CONFIG_DIR, value: /etc/stele}
- {name: STELE_PROFILE, value: client}
{{- if .Values.sasl.enabled }}
- name: NODE_PASSWORD
  valueFrom: {secretKeyRef: {name: {{ include "stele.usersSecret" . | quote }}, key: node-password}}
{{- end }}
{{- end }}

{{- define "stele.volumeMounts" -}}
- {name: config, mountPath: /etc/stele/config, readOnly: true}
- {name: profiles, mountPath: /etc/stele/profiles, readOnly: true}
{{- if .Values.tls.enabled }}
- {name: tls, mountPath: /etc/stele/tls, readOnly: true}
{{- end }}
{{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}

{{- define "stele.volumes" -}}
- name: config
  configMap: {name: {{ include "stele.name" . }}}
- name: profiles
  configMap: {name: {{ include "stele.name" . }}, items: [{key: client.properties, path: client.properties}]}
{{- if .Values.tls.enabled }}
- name: tls
  secret: {secretName: {{ include "stele.tlsSecret" . | quote }}, defaultMode: 0440}
{{- end }}
{{- with .Values.extraVolumes }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}

{{/* A container of a job, without its name and arguments. It ends in the list of variables, which the caller may continue. */}}
{{- define "stele.jobContainer" -}}
{{ include "stele.containerFields" . }}
resources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {memory: 512Mi}
volumeMounts:
  {{- include "stele.volumeMounts" . | nindent 2 }}
env:
  {{- include "stele.env" . | nindent 2 }}
  {{- with .Values.env }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{/* The pod of a job, without its containers. */}}
{{- define "stele.jobPod" -}}
metadata:
  labels: {{- include "stele.jobSelector" . | nindent 4 }}
spec:
  restartPolicy: Never
  {{- include "stele.podFields" . | nindent 2 }}
  volumes:
    {{- include "stele.volumes" . | nindent 4 }}
{{- end }}

{{/* A job cannot be changed, so each upgrade needs a new name. With `helm template`, the revision is always 1. */}}
{{- define "stele.jobName" -}}
{{- $inputs := list .Release.Revision .Chart.Version .Chart.AppVersion .Values }}
{{- include "stele.name" . }}-setup-{{ toJson $inputs | sha256sum | trunc 8 }}
{{- end }}
