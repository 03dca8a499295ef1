{{- /*
Generated passwords and certificates. Each is looked up first, so that an upgrade keeps it. They are in one template because a
generated value cannot be passed to another.
*/}}
{{- $name := include "stele.name" . }}
{{- $v := .Values }}
{{- $namespace := .Release.Namespace }}
{{- $isRunning := lookup "apps/v1" "StatefulSet" $namespace $name }}

{{- define "stele.permanentSecret" -}}
# The volumes outlive `helm uninstall`, and their cluster needs this secret.
helm.sh/resource-policy: keep
# `helm template` looks nothing up, and generates other contents each time. The secret is immutable and applied first, so
# that such an update fails before it locks anybody out.
argocd.argoproj.io/sync-wave: "-1"
{{- end }}

{{- if and $v.sasl.enabled (not $v.sasl.secretName) }}
{{- $secret := include "stele.usersSecret" . }}
{{- $stored := (lookup "v1" "Secret" $namespace $secret).data | default dict }}
{{- if and $isRunning (not $stored) }}
{{- fail (printf "the secret %s is missing, and the nodes would reject new passwords; restore it, or set sasl.secretName" $secret) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels: {{- include "stele.labels" . | nindent 4 }}
  annotations: {{- include "stele.permanentSecret" . | nindent 4 }}
immutable: true
data:
  {{- range list "node-password" "admin-password" }}
  {{ . }}: {{ get $stored . | default (randAlphaNum 32 | b64enc) }}
  {{- end }}
{{- end }}

{{- $caCertificate := "" }}
{{- if and $v.tls.enabled (not $v.tls.secretName) (not $v.tls.issuerRef) }}
{{- $days := 3650 }}
{{- $ca := "" }}
{{- with (lookup "v1" "Secret" $namespace (printf "%s-ca" $name)).data }}
{{- $ca = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
{{- else }}
{{- if $isRunning }}
{{- fail (printf "the secret %s-ca is missing, and clients would not trust a new CA; restore it, or set tls.secretName" $name) }}
{{- end }}
{{- $ca = genCA (printf "%s CA" $name) $days }}
{{- end }}
{{- $caCertificate = b64enc $ca.Cert }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-ca
  labels: {{- include "stele.labels" . | nindent 4 }}
  annotations: {{- include "stele.permanentSecret" . | nindent 4 }}
type: kubernetes.io/tls
immutable: true
data:
  tls.crt: {{ $caCertificate }}
  tls.key: {{ b64enc $ca.Key }}
---
{{- $names := include "stele.certificateNames" . | fromJson }}
{{- $checksum := list $names $caCertificate | toJson | sha256sum }}
{{- $stored := lookup "v1" "Secret" $namespace (include "stele.tlsSecret" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "stele.tlsSecret" . }}
  labels: {{- include "stele.labels" . | nindent 4 }}
  annotations:
    checksum/names: {{ quote $checksum }}
type: kubernetes.io/tls
data:
  {{- if eq (dig "metadata" "annotations" "checksum/names" "" $stored) $checksum }}
  {{- toYaml $stored.data | nindent 2 }}
  {{- else }}
  {{- /* localhost is for the console behind `kubectl port-forward`. */}}
  {{- $issued := genSignedCert $name $names.ips (append $names.dns "localhost") $days $ca }}
  ca.crt: {{ $caCertificate }}
  tls.crt: {{ b64enc $issued.Cert }}
  tls.key: {{ b64enc $issued.Key }}
  {{- end }}
{{- end }}

{{- range $application, $secret := include "stele.applicationSecrets" . | fromJson }}
{{- $stored := lookup "v1" "Secret" $namespace $secret }}
{{- $password := dig "data" "password" "" $stored | b64dec | default (randAlphaNum 32) }}
{{- $shared := list
  (printf "bootstrap.servers=%s:9092" (include "stele.service" $))
  (printf "security.protocol=%s" (include "stele.protocol" $))
  "sasl.mechanism=SCRAM-SHA-512"
  "acks=all" "enable.idempotence=true" }}
{{- $spec := index $v.apply.applications $application | default dict }}
{{- with include "stele.groupID" (dict "name" $application "spec" $spec) }}
{{- $shared = append $shared (print "group.id=" .) }}
{{- end }}
{{- /* A share consumer rejects these settings. `stele apply` sets their counterparts on its group. */}}
{{- if ne (get $spec "kind") "share" }}
{{- $shared = concat $shared (list "isolation.level=read_committed" "auto.offset.reset=earliest") }}
{{- end }}
{{- $java := append $shared (printf
  "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username=%q password=%q;"
  $application $password) }}
{{- if eq (get $spec "kind") "streams" }}
{{- $java = append $java (print "application.id=" $application) }}
{{- end }}
{{- $librdkafka := concat $shared (list (print "sasl.username=" $application) (print "sasl.password=" $password)) }}
{{- $librdkafka = concat $librdkafka (list "partitioner=murmur2_random" "reconnect.backoff.max.ms=1000") }}
{{- if $v.tls.enabled }}
{{- $java = concat $java (list "ssl.truststore.type=PEM" "ssl.truststore.location=/etc/stele-client/ca.crt") }}
{{- $librdkafka = append $librdkafka "ssl.ca.location=/etc/stele-client/ca.crt" }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels: {{- include "stele.labels" $ | nindent 4 }}
# This secret is not immutable. A kubelet caches such a secret while any pod uses it, and would miss a new password.
data:
  username: {{ b64enc $application | quote }}
  password: {{ b64enc $password }}
  java.properties: {{ join "\n" $java | println | b64enc }}
  librdkafka.properties: {{ join "\n" $librdkafka | println | b64enc }}
  {{- /* During a move to another CA, the operator has added that CA here, and the chart no longer knows any CA. */}}
  {{- with dig "data" "ca.crt" $caCertificate $stored }}
  ca.crt: {{ . }}
  {{- end }}
{{- end }}
