{{- $name := include "stele.name" . }}
{{- $wanted := int .Values.replicas }}
{{- $replication := include "stele.replication" . | fromJson }}
# Every revision has this job, and it only knows the wanted state. An upgrade that deletes an unfinished job therefore loses
# nothing. It is no hook: `helm upgrade --wait` runs those when all pods are ready, and a controller without a vote is not.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "stele.jobName" . }}
  labels: {{- include "stele.labels" . | nindent 4 }}
spec:
  template:
    {{- include "stele.jobPod" . | nindent 4 }}
      # Topics are created only when the nodes for their replicas run.
      {{ ternary "containers" "initContainers" (empty .Values.apply) }}:
        - name: converge
          args: [pod, converge, --nodes={{ $wanted }}, --replication-factor={{ $replication.factor }}, --min-isr={{ $replication.minISR }}]
          {{- include "stele.jobContainer" . | nindent 10 }}
      {{- if .Values.apply }}
      containers:
        - name: apply
          args: [apply, /etc/stele/config/cluster.yaml, --clients=, --yes]
          {{- include "stele.jobContainer" . | nindent 10 }}
            {{- range $application, $secret := include "stele.applicationSecrets" . | fromJson }}
            - name: {{ include "stele.passwordVariable" $application }}
              valueFrom: {secretKeyRef: {name: {{ $secret }}, key: password}}
            {{- end }}
      {{- end }}
{{- /* The installed count is looked up in Kubernetes, so `helm template` never renders the next job. */}}
{{- $installed := int (dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) }}
{{- if gt $installed $wanted }}
---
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
  template:
    {{- include "stele.jobPod" . | nindent 4 }}
      containers:
        - name: remove
          args: {{ concat (list "broker" "remove" "--yes" "--if-exists") (untilStep $wanted $installed 1 | toStrings) | toJson }}
          {{- include "stele.jobContainer" . | nindent 10 }}
{{- end }}
