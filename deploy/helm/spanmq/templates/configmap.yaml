{{- $seeds := list }}
{{- range until (int .Values.replicas) }}
{{- $seeds = append $seeds (printf "%s-%d.%s:5370" (include "spanmq.name" $) . (include "spanmq.domain" $)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "spanmq.name" . }}
  {{- include "spanmq.metadata" . | nindent 2 }}
data:
  # Kept out of the pod template, so that scaling restarts no pod.
  seeds: {{ join "," $seeds | quote }}
  start.sh: |
    {{- .Files.Get "start.sh" | nindent 4 }}
  spanmq.conf: |
    {{- include "spanmq.config" . | nindent 4 }}
  {{- range $name, $text := .Values.files }}
  {{- if has $name (list "seeds" "start.sh" "spanmq.conf") }}
  {{- fail (printf "files: the chart writes %s itself; choose another name, and put settings into config" $name) }}
  {{- end }}
  {{ quote $name }}: {{ quote $text }}
  {{- end }}
