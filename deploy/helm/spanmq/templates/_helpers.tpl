{{/* The name is limited to 52 characters, because Kubernetes appends a hash to it for a pod label. */}}
{{- define "spanmq.name" -}}
{{- $name := ternary .Release.Name (printf "%s-spanmq" .Release.Name) (contains "spanmq" .Release.Name) -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) -}}
{{- fail (printf "%q is not a valid name for pods and services; choose a release name of at most 45 letters, digits and dashes that starts with a letter" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "spanmq.domain" -}}
{{ include "spanmq.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "spanmq.secret" -}}
{{ .Values.existingSecret | default (include "spanmq.name" .) }}
{{- end }}

{{- define "spanmq.selector" -}}
app.kubernetes.io/name: spanmq
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Ends with the labels, so that a caller can add more. */}}
{{- define "spanmq.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "spanmq.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/*
The format of `spanmq cluster secret`: base64url of a version byte, 32 random bytes and the first four
bytes of their SHA-256. Templates have no hex decoder, but urlParse decodes percent escapes.
*/}}
{{- define "spanmq.newClusterSecret" -}}
{{- $content := printf "\x01%s" (randBytes 32 | b64dec) -}}
{{- $escaped := regexReplaceAll "(..)" (sha256sum $content | trunc 8) "%${1}" -}}
{{- $sum := (urlParse (print "/" $escaped)).path | trimPrefix "/" -}}
spanmq-secret-{{ print $content $sum | b64enc | replace "+" "-" | replace "/" "_" | replace "=" "" }}
{{- end }}

{{- define "spanmq.config" -}}
cluster.name = {{ .Values.clusterName | default .Release.Name | quote }}
# Other pods may take a long time to get a machine or a volume.
cluster.join.timeout = 1h
# The kubelet, Prometheus and the ingress controller use HTTP on the pod network.
insecure = true
dashboard.listeners.http.bind = "0.0.0.0:18083"
dashboard.default_password = "file:///run/spanmq/secret/admin-password"
api_key.bootstrap_file = "/tmp/api-keys"
listeners.tcp.default.bind = "0.0.0.0:1883"
{{- if .Values.tls.secretName }}
listeners.ssl.default {
  bind = "0.0.0.0:8883"
  ssl_options { certfile = "/run/spanmq/tls/tls.crt", keyfile = "/run/spanmq/tls/tls.key" }
}
{{- end }}
{{ .Values.config }}
{{- end }}
