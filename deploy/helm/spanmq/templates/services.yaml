{{- if not (or .Values.service.plaintext .Values.tls.secretName) }}
{{- fail "service.plaintext is false, so clients have no port to connect to; set tls.secretName" }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "spanmq.name" . }}
  {{- include "spanmq.metadata" . | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "spanmq.selector" . | nindent 4 }}
  ports:
    {{- if .Values.service.plaintext }}
    - { name: mqtt, port: 1883, targetPort: mqtt }
    {{- end }}
    {{- if .Values.tls.secretName }}
    - { name: mqtts, port: 8883, targetPort: mqtts }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "spanmq.name" . }}-api
  {{- include "spanmq.metadata" . | nindent 2 }}
spec:
  selector:
    {{- include "spanmq.selector" . | nindent 4 }}
  ports:
    - { name: api, port: 18083, targetPort: api }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "spanmq.name" . }}-headless
  {{- include "spanmq.metadata" . | nindent 2 }}
    app.kubernetes.io/component: members
spec:
  clusterIP: None
  # Pods must be able to reach each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "spanmq.selector" . | nindent 4 }}
  ports:
    - { name: cluster, port: 5370, targetPort: cluster }
    - { name: api, port: 18083, targetPort: api }
