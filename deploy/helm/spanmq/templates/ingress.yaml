{{- if .Values.ingress.enabled }}
{{- $ingress := .Values.ingress }}
{{- $name := include "spanmq.name" . }}
{{- $host := required "ingress.enabled needs ingress.host, the name that browsers use" $ingress.host }}
{{- $prefix := trimSuffix "/" $ingress.path }}
{{- $rewrites := and $prefix (eq $ingress.controller "nginx") }}
{{- $annotations := dict }}
{{- if $rewrites }}
{{- $annotations = dict "nginx.ingress.kubernetes.io/use-regex" "true" "nginx.ingress.kubernetes.io/rewrite-target" "/$1" }}
{{- else if and $prefix (eq $ingress.controller "traefik") }}
{{- $annotations = dict "traefik.ingress.kubernetes.io/router.middlewares" (printf "%s-%s@kubernetescrd" .Release.Namespace $name) }}
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata:
  name: {{ $name }}
  {{- include "spanmq.metadata" . | nindent 2 }}
spec:
  stripPrefix:
    prefixes: [{{ $prefix }}]
---
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  {{- include "spanmq.metadata" . | nindent 2 }}
  annotations: {{ mergeOverwrite $annotations $ingress.annotations | toJson }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tlsSecretName }}
  tls:
    - { hosts: [{{ quote $host }}], secretName: {{ quote . }} }
  {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          - path: {{ $prefix }}/{{ if $rewrites }}(.*){{ end }}
            pathType: {{ if $rewrites }}ImplementationSpecific{{ else }}Prefix{{ end }}
            backend:
              service:
                name: {{ $name }}-api
                port: { name: api }
{{- end }}
