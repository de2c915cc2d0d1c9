apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "cribwork.name" . }}
  {{- include "cribwork.metadata" . | nindent 2 }}
data:
  cribwork.toml: {{ toJson .Values.config }}
