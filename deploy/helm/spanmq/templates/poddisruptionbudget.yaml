{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "spanmq.name" . }}
  {{- include "spanmq.metadata" . | nindent 2 }}
spec:
  # Also in larger clusters: a session has three copies and needs two.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "spanmq.selector" . | nindent 6 }}
{{- end }}
