{{- /* This template renders nothing. It rejects values that contradict each other, or would harm the installed cluster. */}}
{{- $name := include "stele.name" . }}
{{- $v := .Values }}
{{- $protocol := include "stele.protocol" . }}
{{- $external := $v.externalAccess }}

{{- if not $v.enabled }}
{{- fail "enabled=false needs a parent chart whose dependency on this chart has `condition: stele.enabled`" }}
{{- end }}
{{- if and $v.tls.secretName $v.tls.issuerRef }}
{{- fail "set only one of tls.secretName and tls.issuerRef" }}
{{- end }}
{{- if and (or $v.tls.secretName $v.tls.issuerRef) (not $v.tls.enabled) }}
{{- fail "tls.secretName and tls.issuerRef need tls.enabled" }}
{{- end }}
{{- if and (or $v.sasl.secretName $v.console.ingress.enabled $v.apply.applications) (not $v.sasl.enabled) }}
{{- fail "sasl.secretName, console.ingress and apply.applications need sasl.enabled" }}
{{- end }}
{{- if and $v.sasl.oldSecretName (has $v.sasl.secretName (list "" $v.sasl.oldSecretName)) }}
{{- fail "sasl.oldSecretName needs another secret in sasl.secretName" }}
{{- end }}
{{- range $user := list "node" "admin" }}
{{- if hasKey ($v.apply.applications | default dict) $user }}
{{- fail (printf "apply.applications: %s is a super user of the chart; give the application another name" $user) }}
{{- end }}
{{- end }}
{{- if and $v.racks.enabled (hasKey $v.settings "broker.rack") }}
{{- fail "set only one of racks.enabled and the setting broker.rack" }}
{{- end }}
{{- if and $external.type (not $external.allowInsecure) (ne $protocol "SASL_SSL") }}
{{- fail "externalAccess needs tls.enabled and sasl.enabled, or externalAccess.allowInsecure" }}
{{- end }}
{{- if and (eq $external.type "LoadBalancer") (gt (int $v.replicas) 1) (not (contains "{id}" $external.host)) }}
{{- fail "externalAccess.host must contain {id}, because each node has its own load balancer" }}
{{- end }}

{{- with (lookup "v1" "ConfigMap" .Release.Namespace $name).data }}
{{- if ne .controllers (toString $v.controllers) }}
{{- fail (printf "controllers cannot change after the installation; it was %s" .controllers) }}
{{- end }}
{{- $installed := get . "client.properties" | regexFind "security.protocol=\\w+" | trimPrefix "security.protocol=" }}
{{- if ne $installed $protocol }}
{{- fail (printf "tls.enabled and sasl.enabled cannot change after the installation; the cluster uses %s, and these values give %s" $installed $protocol) }}
{{- end }}
{{- end }}

{{- /* Under a new name, Helm would delete the running cluster and start an empty one. */}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $isOfThisRelease := deepEqual .spec.selector.matchLabels (include "stele.selector" $ | fromYaml) }}
{{- if and $isOfThisRelease (ne .metadata.name $name) }}
{{- fail (printf "the name cannot change after the installation; set fullnameOverride to %s" .metadata.name) }}
{{- end }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $size := dig "metadata" "annotations" "stele/volume-size" $v.persistence.size . }}
{{- if ne $size $v.persistence.size }}
{{- fail (printf "persistence.size was %s, and Kubernetes cannot change it in a StatefulSet; follow \"Grow the disks\" in docs/how-to/kubernetes-runbooks.md" $size) }}
{{- end }}
{{- /* Only the pods that stay must be ready. One that leaves may be dead, or removed by an earlier attempt. */}}
{{- range $id := until (int (min $v.replicas .spec.replicas)) }}
{{- $pod := printf "%s-%d" $name $id }}
{{- $ready := false }}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $pod) }}
{{- $ready = or $ready (and (eq .type "Ready") (eq .status "True")) }}
{{- end }}
{{- if not (or $ready $v.upgradeWhileUnready) }}
{{- fail (printf "the pod %s is not ready, and an upgrade could stop a second one; wait for it, or set upgradeWhileUnready" $pod) }}
{{- end }}
{{- end }}
{{- end }}
