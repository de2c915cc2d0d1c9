{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "cribwork.name" . }}
  {{- include "cribwork.metadata" . | nindent 2 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "cribwork.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - {{ merge (dict "port" "http") .Values.podMonitor.endpoint | toJson }}
{{- end }}
