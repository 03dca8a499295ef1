{{- /*
A change of replicas needs commands besides the change of the StatefulSet. The installed count is looked up in Kubernetes, so
`helm template` renders neither job.
*/}}
{{- $name := include "stele.name" . }}
{{- $wanted := int .Values.replicas }}
{{- $installed := int (dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) }}
{{- if gt $installed $wanted }}
# Helm changes nothing until this job has succeeded, so the pods go only after their replicas and their votes have moved.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-remove
  labels: {{- include "stele.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    # A failed job stays, so that its log shows the reason.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # A removal that is impossible fails at once. A second attempt continues one that was interrupted.
  backoffLimit: 1
  template: {{- include "stele.job" (list . (list "remove" "--yes" "--if-exists") (untilStep $wanted $installed 1)) | nindent 4 }}
{{- else if and $installed (lt $installed $wanted) }}
# This is no post-upgrade hook: `helm upgrade --wait` runs those when all pods are ready, and a controller without a vote is not.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-add-{{ .Release.Revision }}
  labels: {{- include "stele.labels" . | nindent 4 }}
spec:
  template: {{- include "stele.job" (list . (list "add" "--wait=0") (untilStep $installed $wanted 1)) | nindent 4 }}
{{- end }}
