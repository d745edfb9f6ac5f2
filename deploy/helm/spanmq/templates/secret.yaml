{{- if not .Values.existingSecret }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace (include "spanmq.name" .)).data | default dict }}
{{- if and .Release.IsUpgrade (not $kept) }}
{{- fail (printf "cannot read the secret %s, and a new one would lock new pods out; restore it, or set existingSecret (for a dry run, use --dry-run=server)" (include "spanmq.name" .)) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "spanmq.name" . }}
  {{- include "spanmq.metadata" . | nindent 2 }}
  annotations:
    # Keep the secret on uninstall, because the data volumes are kept too and depend on it.
    helm.sh/resource-policy: keep
data:
  cluster-secret: {{ get $kept "cluster-secret" | default (include "spanmq.newClusterSecret" . | b64enc) }}
  metrics-key: {{ get $kept "metrics-key" | default (b64enc "metrics") }}
  {{- range list "admin-password" "api-secret" "metrics-secret" }}
  {{ . }}: {{ get $kept . | default (randAlphaNum 32 | b64enc) }}
  {{- end }}
{{- end }}
