# Gives each node its name. The nodes must find each other before any of them can be ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "cribwork.name" . }}-nodes
  {{- include "cribwork.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "cribwork.selector" . | nindent 4 }}
  ports:
    {{- include "cribwork.ports" . | nindent 4 }}
---
# Any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "cribwork.name" . }}
  {{- include "cribwork.metadata" . | nindent 2 }}
spec:
  selector:
    {{- include "cribwork.selector" . | nindent 4 }}
  ports:
    {{- include "cribwork.ports" . | nindent 4 }}
