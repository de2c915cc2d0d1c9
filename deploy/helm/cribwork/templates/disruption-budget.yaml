apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "cribwork.name" . }}
  {{- include "cribwork.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "cribwork.selector" . | nindent 6 }}
