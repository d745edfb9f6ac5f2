{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "spanmq.name" . }}
  {{- include "spanmq.metadata" . | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The alert rules expect the job to be called spanmq.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "spanmq.selector" . | nindent 6 }}
      app.kubernetes.io/component: members
  endpoints:
    - port: api
      path: /api/v5/prometheus/stats
      interval: {{ .Values.serviceMonitor.interval }}
      basicAuth:
        username: { name: {{ include "spanmq.secret" . }}, key: metrics-key }
        password: { name: {{ include "spanmq.secret" . }}, key: metrics-secret }
{{- end }}
