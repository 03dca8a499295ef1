{{/* The name leaves room for the suffixes of services and of the StatefulSet's revision label. */}}
{{- define "stele.name" -}}
{{- $chart := .Values.nameOverride | default "stele" }}
{{- $derived := ternary .Release.Name (printf "%s-%s" .Release.Name $chart) (contains $chart .Release.Name) }}
{{- .Values.fullnameOverride | default $derived | trunc 48 | trimSuffix "-" }}
{{- end }}

{{- define "stele.selector" -}}
app.kubernetes.io/name: stele
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "stele.labels" -}}
{{ include "stele.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* The domain of the pods' host names. */}}
{{- define "stele.domain" -}}
{{ include "stele.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The host name from which clients bootstrap. */}}
{{- define "stele.service" -}}
{{ include "stele.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "stele.protocol" -}}
{{ if .Values.sasl.enabled }}SASL_{{ end }}{{ if .Values.tls.enabled }}SSL{{ else }}PLAINTEXT{{ end }}
{{- end }}

{{/* The scheme of the console, the metrics and the probes. */}}
{{- define "stele.httpScheme" -}}
{{- $protocol := get .Values.settings "http.security.protocol" | default (ternary "SSL" "PLAINTEXT" .Values.tls.enabled) }}
{{- ternary "https" "http" (eq (upper $protocol) "SSL") }}
{{- end }}

{{/* An ingress for "/" would also publish /metrics, which needs no login and names topics and groups. */}}
{{- define "stele.consolePath" -}}
{{ get .Values.settings "console.path.prefix" | default (ternary "/console" "" .Values.console.ingress.enabled) }}
{{- end }}

{{- define "stele.tlsSecret" -}}
{{ .Values.tls.secretName | default (printf "%s-tls" (include "stele.name" .)) }}
{{- end }}

{{- define "stele.usersSecret" -}}
{{ .Values.sasl.secretName | default (printf "%s-users" (include "stele.name" .)) }}
{{- end }}

{{/* The host names ("dns") and addresses ("ips") that the nodes' certificate needs, as JSON. */}}
{{- define "stele.certificateNames" -}}
{{- $name := include "stele.name" . }}
{{- $inNamespace := printf "%s.%s" $name .Release.Namespace }}
{{- $dns := list (include "stele.service" .) (printf "*.%s" (include "stele.domain" .)) }}
{{- if not .Values.tls.secretName }}
{{- /* Clients often bootstrap from a short form of the service's name. */}}
{{- $dns = concat $dns (list $name $inNamespace (printf "%s.svc" $inNamespace)) }}
{{- end }}
{{- $ips := list }}
{{- if .Values.externalAccess.type }}
{{- range $id := until (int .Values.replicas) }}
{{- $host := required "externalAccess.host is required" $.Values.externalAccess.host | replace "{id}" (toString $id) }}
{{- if regexMatch "^[0-9.]+$|:" $host }}
{{- $ips = append $ips (trimAll "[]" $host) }}
{{- else }}
{{- $dns = append $dns $host }}
{{- end }}
{{- end }}
{{- end }}
{{- dict "dns" (uniq $dns) "ips" (uniq $ips) | toJson }}
{{- end }}

{{/* The name of the secret of each application whose password the chart generates, as JSON. */}}
{{- define "stele.applicationSecrets" -}}
{{- $secrets := dict }}
{{- range $application, $spec := .Values.apply.applications }}
{{- $hasOwnPassword := or ($spec).passwordEnv ($spec).passwordFile }}
{{- if not $hasOwnPassword }}
{{- if not (regexMatch "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$" $application) }}
{{- fail (printf "apply.applications: %s cannot be part of a secret's name; use lower-case letters, digits and \"-\", or set its passwordEnv" $application) }}
{{- end }}
{{- $_ := set $secrets $application (printf "%s-app-%s" (include "stele.name" $) $application) }}
{{- end }}
{{- end }}
{{- toJson $secrets }}
{{- end }}

{{/*
The group.id in the client files of an application, as `stele apply` chooses it. The argument has the application's name and
its entry (spec). The result is empty if the application reads nothing, or has to choose among several groups.
*/}}
{{- define "stele.groupID" -}}
{{- $consumes := or .spec.reads .spec.owns (has .spec.kind (list "streams" "connect")) }}
{{- $groups := dig "groups" (list .name) .spec | toStrings }}
{{- $mayUseOwnName := has .name $groups }}
{{- range $groups }}
{{- if and (hasSuffix "*" .) (hasPrefix (trimSuffix "*" .) $.name) }}
{{- $mayUseOwnName = true }}
{{- end }}
{{- end }}
{{- $hasOneGroup := and (eq (len $groups) 1) (regexMatch `^[\w.-]+$` (first $groups | toString)) }}
{{- if and $consumes $mayUseOwnName }}
{{- .name }}
{{- else if and $consumes $hasOneGroup }}
{{- first $groups }}
{{- end }}
{{- end }}

{{/* The variable in which the job has the generated password of an application. The argument is the application's name. */}}
{{- define "stele.passwordVariable" -}}
PASSWORD_OF_{{ upper . | replace "-" "_" }}
{{- end }}

{{/* The input of `stele apply`. */}}
{{- define "stele.clusterFile" -}}
{{- $file := deepCopy .Values.apply }}
{{- range $application, $_ := include "stele.applicationSecrets" . | fromJson }}
{{- $spec := get $file.applications $application | default dict }}
{{- $_ := set $file.applications $application (set $spec "passwordEnv" (include "stele.passwordVariable" $application)) }}
{{- end }}
{{- toYaml $file }}
{{- end }}

{{/* The cluster's default.replication.factor and min.insync.replicas, as JSON. */}}
{{- define "stele.replication" -}}
{{- $given := merge dict (.Values.apply.settings | default dict) .Values.settings }}
{{- $factor := get $given "default.replication.factor" | default (min .Values.replicas 3) | int }}
{{- $minISR := get $given "min.insync.replicas" | default (ternary 2 1 (ge $factor 3)) | int }}
{{- dict "factor" $factor "minISR" $minISR | toJson }}
{{- end }}

{{- define "stele.voters" -}}
{{- range $id := until (int (min .Values.controllers .Values.replicas)) -}}
{{ if $id }},{{ end }}{{ $id }}@{{ include "stele.name" $ }}-{{ $id }}.{{ include "stele.domain" $ }}:9093
{{- end }}
{{- end }}

{{/*
The settings of all nodes whose change needs a restart. The voters and the defaults for replication are not among them: the job
changes those in the running cluster, so that growing does not restart the only node.
*/}}
{{- define "stele.settings" -}}
{{- $v := .Values }}
{{- $protocol := include "stele.protocol" . }}
{{- $s := dict "log.flush.interval.messages" 1 }}
{{- /* An existing cluster may have another registry, which uses the same topic. And the registry accepts no password without TLS. */}}
{{- $installed := (lookup "v1" "ConfigMap" .Release.Namespace (include "stele.name" .)).data }}
{{- $isNewOrHasRegistry := or (not $installed) (contains "schema.registry.listen=:8081" (toString $installed)) }}
{{- if and $isNewOrHasRegistry (ne $protocol "SASL_PLAINTEXT") }}
{{- $_ := set $s "schema.registry.listen" ":8081" }}
{{- end }}
{{- $providers := list }}
{{- if eq (int $v.replicas) 2 }}
{{- /* The defaults for internal topics suit one node, and three or more. */}}
{{- $s = merge $s (dict
  "offsets.topic.replication.factor" 2 "transaction.state.log.replication.factor" 2 "transaction.state.log.min.isr" 1
  "share.coordinator.state.topic.replication.factor" 2 "share.coordinator.state.topic.min.isr" 1) }}
{{- end }}
{{- if $v.racks.enabled }}
{{- $providers = append $providers "pod" }}
{{- $s = merge $s (dict
  "config.providers.pod.class" "org.apache.kafka.common.config.provider.FileConfigProvider"
  "config.providers.pod.param.allowed.paths" "/etc/stele/pod" "broker.rack" "${pod:/etc/stele/pod/rack.properties:rack}") }}
{{- end }}
{{- if $v.console.ingress.enabled }}
{{- $s = merge $s (dict "console.hosts" $v.console.ingress.host "console.path.prefix" (include "stele.consolePath" .)) }}
{{- if eq (include "stele.httpScheme" .) "http" }}
{{- $_ := set $s "console.remote.plaintext.enable" true }}
{{- end }}
{{- end }}
{{- if $v.tls.enabled }}
{{- $s = merge $s (dict
  "http.security.protocol" "SSL" "ssl.keystore.type" "PEM" "ssl.keystore.location" "/etc/stele/tls/tls.crt"
  "ssl.truststore.type" "PEM" "ssl.truststore.location" "/etc/stele/tls/ca.crt"
  "listener.name.internal.ssl.client.auth" "required" "listener.name.controller.ssl.client.auth" "required") }}
{{- end }}
{{- if $v.sasl.enabled }}
{{- $providers = append $providers "env" }}
{{- $s = merge $s (dict
  "console.listener.name" "CLIENT" "config.providers.env.class" "org.apache.kafka.common.config.provider.EnvVarConfigProvider"
  "config.providers.env.param.allowlist.pattern" (ternary "NODE_PASSWORD" "(OLD_)?NODE_PASSWORD" (empty $v.sasl.oldSecretName))
  "sasl.enabled.mechanisms" "SCRAM-SHA-512" "sasl.mechanism.inter.broker.protocol" "SCRAM-SHA-512"
  "sasl.mechanism.controller.protocol" "SCRAM-SHA-512"
  "authorizer.class.name" "org.apache.kafka.metadata.authorizer.StandardAuthorizer" "super.users" "User:node;User:admin") }}
{{- /* A starting controller knows no stored password yet, and must also accept the pods that have not been replaced. */}}
{{- $oldPassword := ternary "" " oldPassword=\"${env:OLD_NODE_PASSWORD}\"" (empty $v.sasl.oldSecretName) }}
{{- range list "internal" "controller" }}
{{- $_ := set $s (printf "listener.name.%s.scram-sha-512.sasl.jaas.config" .)
  (print "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"node\" password=\"${env:NODE_PASSWORD}\"" $oldPassword ";") }}
{{- end }}
{{- /* The nodes' password works only on the two listeners above, which also require their certificate. */}}
{{- range ternary (list "client") (list "client" "external") (empty $v.externalAccess.type) }}
{{- $_ := set $s (printf "listener.name.%s.scram-sha-512.sasl.jaas.config" .)
  "org.apache.kafka.common.security.scram.ScramLoginModule required rejectedUser=\"node\";" }}
{{- end }}
{{- end }}
{{- with $v.tieredStorage.url }}
{{- $s = merge $s (dict "remote.log.storage.system.enable" true "remote.log.storage.url" .) }}
{{- with $v.tieredStorage.region }}{{ $_ := set $s "remote.log.storage.s3.region" . }}{{ end }}
{{- with $v.tieredStorage.account }}{{ $_ := set $s "remote.log.storage.azure.account" . }}{{ end }}
{{- $store := get (dict "azblob" "azure" "gs" "gcs") (first (splitList ":" .)) | default "s3" }}
{{- with $v.tieredStorage.endpoint }}{{ $_ := set $s (printf "remote.log.storage.%s.endpoint" $store) . }}{{ end }}
{{- end }}
{{- $fixed := dict
  "cluster.id" ($v.clusterId | default (printf "%s-%s" .Release.Namespace .Release.Name))
  "controller.listener.names" "CONTROLLER"
  "inter.broker.listener.name" "INTERNAL" "log.dirs" "/var/lib/kafka/data/log" "http.listen" ":9644"
  "listener.security.protocol.map" (printf "CLIENT:%[1]s,EXTERNAL:%[1]s,INTERNAL:%[1]s,CONTROLLER:%[1]s" $protocol) }}
{{- range $name, $value := omit $v.settings "default.replication.factor" "min.insync.replicas" }}
{{- if or (hasKey $fixed $name) (has $name (list "node.id" "process.roles" "listeners" "advertised.listeners" "controller.quorum.voters")) }}
{{- fail (printf "settings: the chart sets %s; use the chart's values instead" $name) }}
{{- end }}
{{- $_ := set $s $name $value }}
{{- end }}
{{- /* Providers in the values are added to those of the chart, without which the nodes could not log in. */}}
{{- with concat $providers (get $s "config.providers" | nospace | splitList ",") | compact | uniq }}
{{- $_ := set $s "config.providers" (join "," .) }}
{{- end }}
{{- range $name, $value := merge $fixed $s }}
{{- /* toJson prints a large number without an exponent. */}}
{{ $name }}={{ ternary (toString $value) (toJson $value) (kindIs "string" $value) | replace "\\" "\\\\" | replace "\n" "\\n" }}
{{- end }}
{{- end }}

{{/* The jobs' pods must not have the labels of the nodes, or the services and the disruption budget would count them. */}}
{{- define "stele.jobSelector" -}}
app.kubernetes.io/name: stele-scaling
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The client settings of commands in the pods. They act as a node, because the password of admin may have been changed.
So they use the listener between the nodes. */}}
{{- define "stele.clientSettings" -}}
bootstrap.servers={{ regexReplaceAll "[0-9]+@" (include "stele.voters" .) "" | replace ":9093" ":9091" }}
security.protocol={{ include "stele.protocol" . }}
{{- if .Values.tls.enabled }}
ssl.keystore.type=PEM
ssl.keystore.location=/etc/stele/tls/tls.crt
ssl.truststore.type=PEM
ssl.truststore.location=/etc/stele/tls/ca.crt
{{- end }}
{{- if .Values.sasl.enabled }}
config.providers=env
config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="node" password="${env:NODE_PASSWORD}";
{{- end }}
{{- end }}
