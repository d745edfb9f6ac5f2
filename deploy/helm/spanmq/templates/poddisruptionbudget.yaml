{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "spanmq.name" . }}
  {{- include "spanmq.metadata" . | nindent 2 }}
spec:
  # One pod at a time, even in larger clusters: a session has three copies and needs two of them.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "spanmq.selector" . | nindent 6 }}
{{- end }}
