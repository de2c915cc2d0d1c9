{{/* Short enough for the suffixes of the Job and of the pods' labels. The alert rules look for "cribwork" in it. */}}
{{- define "cribwork.name" -}}
{{- $name := contains "cribwork" .Release.Name | ternary .Release.Name (printf "%s-cribwork" .Release.Name) -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,48}$" $name) -}}
{{- fail (printf "choose another release name: %s must begin with a letter, and have no dot and at most 49 characters" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "cribwork.labels" -}}
app.kubernetes.io/name: cribwork
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the nodes, and not the Job's pod. */}}
{{- define "cribwork.selector" -}}
{{ include "cribwork.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{- define "cribwork.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "cribwork.labels" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The domain of the pods' names. */}}
{{- define "cribwork.domain" -}}
{{ include "cribwork.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Only the first three nodes, so that adding more restarts none. */}}
{{- define "cribwork.endpoints" -}}
{{- range $index := until (min .Values.replicas 3 | int) -}}
{{ if $index }},{{ end }}{{ include "cribwork.name" $ }}-{{ $index }}.{{ include "cribwork.domain" $ }}:20160
{{- end -}}
{{- end }}

{{/* Not empty if TLS is on. */}}
{{- define "cribwork.tls" -}}
{{- if and .Values.tls.secretName .Values.tls.certManager.issuerRef -}}
{{- fail "set tls.secretName or tls.certManager.issuerRef, not both" -}}
{{- else if and (or .Values.tls.certManager.usersCaSecretName .Values.tls.certManager.nodesCaSecretName) (not .Values.tls.certManager.issuerRef) -}}
{{- fail "tls.certManager needs issuerRef" -}}
{{- else if or .Values.tls.secretName .Values.tls.certManager.issuerRef -}}
true
{{- end -}}
{{- end }}

{{- define "cribwork.ports" -}}
- {name: grpc, port: 20160, targetPort: grpc}
- {name: http, port: 20180, targetPort: http}
{{- if .Values.etcd.enabled }}
- {name: etcd, port: 2379, targetPort: etcd}
{{- end }}
{{- end }}

{{/* What the pods of the nodes and of the Job share. */}}
{{- define "cribwork.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "cribwork.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The Job and `kubectl exec` use the nodes' certificate, so no user's key has to be in the cluster. */}}
{{- define "cribwork.certsEnv" -}}
- {name: CRIBWORK_CERTS_DIR, value: /etc/cribwork/certs}
- {name: CRIBWORK_USER, value: node}
{{- end }}

{{/* Names each file, so that an authority's key in the same Secret is not mounted. */}}
{{- define "cribwork.certsVolume" -}}
- name: certs
  projected:
    defaultMode: 288 # 0440: the node reads them through fsGroup.
    sources:
      {{- if .Values.tls.secretName }}
      - secret:
          name: {{ quote .Values.tls.secretName }}
          items:
            {{- range list "ca.crt" "users-ca.crt" "node.crt" "node.key" }}
            - {key: {{ . }}, path: {{ . }}}
            {{- end }}
      {{- else }}
      - secret:
          name: {{ include "cribwork.name" . }}-node
          items:
            {{- if not .Values.tls.certManager.nodesCaSecretName }}
            - {key: ca.crt, path: ca.crt}
            {{- end }}
            - {key: tls.crt, path: node.crt}
            - {key: tls.key, path: node.key}
      {{- with .Values.tls.certManager.nodesCaSecretName }}
      - secret:
          name: {{ quote . }}
          items:
            - {key: {{ $.Values.tls.certManager.nodesCaKey | default "tls.crt" | quote }}, path: ca.crt}
      {{- end }}
      - secret:
          name: {{ required "tls.certManager needs usersCaSecretName" .Values.tls.certManager.usersCaSecretName | quote }}
          items:
            - {key: {{ .Values.tls.certManager.usersCaKey | default "ca.crt" | quote }}, path: users-ca.crt}
      {{- end }}
{{- end }}
