{{- define "cribwork.initSpec" -}}
# Volumes, certificates and machines can take long to appear.
backoffLimit: 100
template:
  metadata:
    labels:
      {{- include "cribwork.labels" . | nindent 6 }}
      app.kubernetes.io/component: init
  spec:
    {{- include "cribwork.pod" . | nindent 4 }}
    restartPolicy: OnFailure
    containers:
      - name: init
        {{- include "cribwork.container" . | nindent 8 }}
        args:
          - init
          - --if-needed
          - --ranges={{ .Values.init.ranges }}
          - --timeout=2m
          # An interrupted init must be resumed on the same node.
          - --endpoints={{ include "cribwork.endpoints" . | splitList "," | first }}
        resources:
          requests: {cpu: 50m, memory: 64Mi}
          limits: {memory: 256Mi}
    {{- if include "cribwork.tls" . }}
        env:
          {{- include "cribwork.certsEnv" . | nindent 10 }}
        volumeMounts:
          - {name: certs, mountPath: /etc/cribwork/certs, readOnly: true}
    volumes:
      {{- include "cribwork.certsVolume" . | nindent 6 }}
    {{- end }}
{{- end }}
{{- if .Values.init.enabled }}
{{- $spec := include "cribwork.initSpec" . }}
# Not a hook: with --wait, Helm runs post-install hooks once the nodes are ready, and they are not before this has run.
apiVersion: batch/v1
kind: Job
metadata:
  # A Job's pod cannot be changed, so an upgrade that changes it must create another Job.
  name: {{ include "cribwork.name" . }}-init-{{ sha256sum $spec | trunc 8 }}
  {{- include "cribwork.metadata" . | nindent 2 }}
spec:
  {{- $spec | nindent 2 }}
{{- end }}
