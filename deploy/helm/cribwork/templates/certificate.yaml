{{- if .Values.tls.certManager.issuerRef }}
{{- $name := include "cribwork.name" . }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "cribwork.name" . }}-node
  {{- include "cribwork.metadata" . | nindent 2 }}
spec:
  secretName: {{ $name }}-node
  issuerRef: {{ toJson .Values.tls.certManager.issuerRef }}
  commonName: node
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always}
  dnsNames:
    - "*.{{ include "cribwork.domain" . }}"
    - {{ $name }}
    - {{ $name }}.{{ .Release.Namespace }}
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
    # For `kubectl port-forward`.
    - localhost
{{- end }}
