{{- $name := include "stele.name" . }}
{{- $v := .Values }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "stele.labels" . | nindent 4 }}
  annotations:
    # The size as it was written. Kubernetes would report 1024Gi as 1Ti.
    stele/volume-size: {{ quote $v.persistence.size }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ $v.replicas }}
  # No node is ready before the quorum has formed. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "stele.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "stele.selector" . | nindent 8 }}
        {{- with $v.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/settings: {{ print (include "stele.settings" .) (pick $v.externalAccess "type" "host" "port" "firstNodePort" | toJson) | sha256sum }}
        {{- if $v.racks.enabled }}
        # The autoscaler would not evict a pod with an emptyDir, although this one only holds the name of the rack.
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: pod
        {{- end }}
        kubectl.kubernetes.io/default-container: stele
        prometheus.io/scrape: "true"
        prometheus.io/scheme: {{ include "stele.httpScheme" . }}
        prometheus.io/port: "9644"
        {{- with $v.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "stele.podFields" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ $v.terminationGracePeriodSeconds }}
      topologySpreadConstraints:
        {{- with $v.topologySpreadConstraints }}{{ toYaml . | nindent 8 }}{{ else }}
        - maxSkew: 1
          topologyKey: {{ quote $v.racks.nodeLabel }}
          # A volume ties its pod to a zone, so a pod that once started in the wrong zone would stay there.
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" $v.racks.enabled }}
          labelSelector:
            matchLabels: {{- include "stele.selector" . | nindent 14 }}
        {{- end }}
      affinity:
        {{- with $v.affinity }}{{ toYaml . | nindent 8 }}{{ else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "stele.selector" . | nindent 20 }}
        {{- end }}
      # An init container runs exactly when the pod gets a new address: after an upgrade or an eviction, but not after a crash.
      initContainers:
        - name: prepare
          {{- include "stele.containerFields" . | nindent 10 }}
          resources: {{- toYaml $v.resources | nindent 12 }}
          args:
            - pod
            - prepare
            {{- with $v.dnsCacheSeconds }}
            # The address takes a few seconds to get from the kubelet to the DNS servers.
            - --wait={{ add . 5 }}s
            {{- end }}
          {{- if $v.racks.enabled }}
            - --kubernetes-node=$(NODE_NAME)
            - --rack-label={{ $v.racks.nodeLabel }}
            - --rack-file=/etc/stele/pod/rack.properties
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          volumeMounts:
            - {name: pod, mountPath: /etc/stele/pod}
            - {name: kubernetes-api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
          {{- end }}
      containers:
        - name: stele
          # The delay keeps the pod's address until clients have noticed that the node has stopped.
          args: [serve, --config=/etc/stele/config/$(POD_NAME).properties, --log-format=json, --exit-delay=5s]
          {{- include "stele.containerFields" . | nindent 10 }}
          resources: {{- toYaml $v.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka/data}
            {{- if $v.racks.enabled }}
            - {name: pod, mountPath: /etc/stele/pod, readOnly: true}
            {{- end }}
            {{- include "stele.volumeMounts" . | nindent 12 }}
          {{- with $v.tieredStorage.secretName }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- include "stele.env" . | nindent 12 }}
            {{- if $v.sasl.enabled }}
            {{- with $v.sasl.oldSecretName }}
            - name: OLD_NODE_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ quote . }}, key: node-password}}
            {{- end }}
            - name: ADMIN_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ include "stele.usersSecret" . | quote }}, key: admin-password}}
            # Controllers must authenticate each other before there is a cluster in which to create users. These are not
            # arguments, because every user of the host can read those.
            - name: STORAGE_FORMAT_ARGS
              value: >-
                --add-scram=SCRAM-SHA-512=[name=node,password=$(NODE_PASSWORD)]
                --add-scram=SCRAM-SHA-512=[name=admin,password=$(ADMIN_PASSWORD)]
            {{- end }}
            {{- with $v.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: internal, containerPort: 9091}
            - {name: client, containerPort: 9092}
            - {name: controller, containerPort: 9093}
            - {name: http, containerPort: 9644}
            - {name: registry, containerPort: 8081}
          {{- $scheme := include "stele.httpScheme" . | upper }}
          # /livez responds before the logs are opened, so no probe interrupts a recovery, however long it takes.
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          # Updates and evictions wait until the replicas of the last restarted node are in sync again.
          readinessProbe:
            httpGet: {path: /readyz/in-sync, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
      volumes:
        {{- include "stele.volumes" . | nindent 8 }}
        {{- if $v.racks.enabled }}
        - name: pod
          emptyDir: {}
        # Only the init container gets this token.
        - name: kubernetes-api
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $v.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote $v.persistence.size }}}
