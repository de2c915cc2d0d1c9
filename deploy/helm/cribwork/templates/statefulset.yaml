{{- $name := include "cribwork.name" . }}
{{- $host := printf "$(POD_NAME).%s" (include "cribwork.domain" .) }}
{{- $tls := include "cribwork.tls" . }}
{{- $selector := dict "matchLabels" (include "cribwork.selector" . | fromYaml) }}
{{- $machines := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
{{- /* `helm upgrade --reuse-values` from an older chart has no stopWaitSeconds. */}}
{{- $stopWait := hasKey .Values "stopWaitSeconds" | ternary .Values.stopWaitSeconds 3600 | int }}
{{- if lt (int .Values.replicas) 3 }}{{ $stopWait = 0 }}{{ end }}
{{- $encryption := merge (dict) (.Values.encryption | default dict) (dict "key" "master.key") }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "cribwork.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-nodes
  # No node is ready without a quorum, so they must start together. Updates still go one at a time, but
  # Kubernetes does not check the pods that come later. The preStop hook does.
  podManagementPolicy: Parallel
  # Without a partition, a broken pod that is deleted before its turn would return with the old settings.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ toJson $selector.matchLabels }}
      annotations: {{ merge (dict "checksum/config" (sha256sum .Values.config)) .Values.podAnnotations | toJson }}
    spec:
      {{- include "cribwork.pod" . | nindent 6 }}
      # After the preStop hook, a node has a minute to transfer its leaderships.
      terminationGracePeriodSeconds: {{ add $stopWait 60 }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $machines }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ toJson $machines }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zoneSpread }}
          labelSelector: {{ toJson $selector }}
      containers:
        - name: cribwork
          {{- include "cribwork.container" . | nindent 10 }}
          args:
            - start
            - --data-dir=/var/lib/cribwork/store
            - --config=/etc/cribwork/config/cribwork.toml
            - "--listen={{ .Values.listenHost }}:20160"
            - "--http={{ .Values.listenHost }}:20180"
            - --advertise={{ $host }}:20160
            - --join={{ include "cribwork.endpoints" . }}
            - --console={{ .Values.console.mode }}
            {{- with .Values.console.hosts }}
            - {{ printf "--console-host=%s" (join "," .) | quote }}
            {{- end }}
            {{- if .Values.etcd.enabled }}
            - "--etcd-listen={{ .Values.listenHost }}:2379"
            - --etcd-advertise={{ $host }}:2379
            {{- end }}
            {{- if $tls }}
            - --tls={{ .Values.tls.mode }}
            {{- end }}
            {{- if $encryption.secretName }}
            - --encryption-key-file=/etc/cribwork/encryption/master.key
            {{- if $encryption.oldKey }}
            - --old-encryption-key-file=/etc/cribwork/encryption/old.key
            {{- end }}
            {{- if $encryption.decryptStore }}
            - --decrypt-store
            {{- end }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Empty, and so unset, if the pod has no such label.
            - name: CRIBWORK_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            # For `kubectl exec` and the preStop hook.
            - name: CRIBWORK_ENDPOINTS
              value: {{ $host }}:20160
            {{- if $tls }}
            {{- include "cribwork.certsEnv" . | nindent 12 }}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: grpc, containerPort: 20160}
            - {name: http, containerPort: 20180}
            {{- if .Values.etcd.enabled }}
            - {name: etcd, containerPort: 2379}
            {{- end }}
          {{- if $stopWait }}
          lifecycle:
            preStop:
              exec:
                command:
                  - cribwork
                  - can-stop
                  - --wait
                  - --announce
                  - --min-uptime={{ int .Values.minReadySeconds }}s
                  - --timeout={{ $stopWait }}s
          {{- end }}
          # These routes answer in plaintext at every level of TLS. A store has half an hour to open.
          startupProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 360
            terminationGracePeriodSeconds: 60
          livenessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          readinessProbe:
            httpGet: {path: "/ready?caught-up", port: http}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/cribwork}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/cribwork/config, readOnly: true}
            {{- if $tls }}
            - {name: certs, mountPath: /etc/cribwork/certs, readOnly: true}
            {{- end }}
            {{- if $encryption.secretName }}
            - {name: encryption, mountPath: /etc/cribwork/encryption, readOnly: true}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: config
          configMap:
            name: {{ $name }}
        {{- if $tls }}
        {{- include "cribwork.certsVolume" . | nindent 8 }}
        {{- end }}
        {{- if $encryption.secretName }}
        - name: encryption
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ quote $encryption.secretName }}
                  items:
                    - {key: {{ quote $encryption.key }}, path: master.key}
                    {{- with $encryption.oldKey }}
                    - {key: {{ quote . }}, path: old.key}
                    {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
