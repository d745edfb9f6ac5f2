{{- $repository := required "set image.repository to where you pushed the image of deploy/docker/Dockerfile" .Values.image.repository }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "spanmq.name" . }}
  {{- include "spanmq.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "spanmq.name" . }}-headless
  # Start all pods at once, because none becomes ready without a majority. Updates remain rolling.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "spanmq.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "spanmq.selector" . | nindent 8 }}
      annotations:
        checksum/config: {{ list (include "spanmq.config" .) .Values.files (.Files.Get "start.sh") | toJson | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      # Otherwise a service named spanmq would inject variables such as SPANMQ_PORT, which the node
      # would read as settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .Values.drainSeconds 60 }}
      securityContext: {{ toJson .Values.podSecurityContext }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "spanmq.selector" . | nindent 20 }}
        {{- end }}
      containers:
        - name: spanmq
          image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, /etc/spanmq/start.sh]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: POD_DOMAIN
              value: {{ include "spanmq.domain" . }}
            # Credentials for the preStop drain, and for commands run with `kubectl exec`.
            - name: SPANMQ_API_KEY
              value: pod
            - name: SPANMQ_API_SECRET
              valueFrom:
                secretKeyRef: { name: {{ include "spanmq.secret" . }}, key: api-secret }
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: mqtt, containerPort: 1883 }
            {{- if .Values.tls.secretName }}
            - { name: mqtts, containerPort: 8883 }
            {{- end }}
            - { name: api, containerPort: 18083 }
            - { name: cluster, containerPort: 5370 }
          # Allow ten minutes for startup, because loading a large journal takes time.
          startupProbe:
            httpGet: { path: /api/v5/livez, port: api }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /api/v5/livez, port: api }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            httpGet: { path: /api/v5/readyz, port: api }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            preStop:
              exec:
                # Kubernetes removes a terminating pod from its services without waiting for probes,
                # so a short --wait-health-check is enough.
                command: [spanmq, cluster, drain, --wait-health-check, 5s, --timeout, {{ .Values.drainSeconds }}s]
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/spanmq }
            - { name: tmp, mountPath: /tmp }
            - { name: config, mountPath: /etc/spanmq, readOnly: true }
            - { name: secret, mountPath: /run/spanmq/secret, readOnly: true }
            {{- if .Values.tls.secretName }}
            - { name: tls, mountPath: /run/spanmq/tls, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: { medium: Memory }
        - name: config
          configMap: { name: {{ include "spanmq.name" . }} }
        - name: secret
          secret:
            secretName: {{ include "spanmq.secret" . }}
            # The keys are listed so that Kubernetes reports a missing one by name.
            items:
              {{- range list "cluster-secret" "admin-password" "metrics-key" "metrics-secret" }}
              - { key: {{ . }}, path: {{ . }} }
              {{- end }}
        {{- with .Values.tls.secretName }}
        - name: tls
          secret: { secretName: {{ quote . }} }
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  # This section is immutable, so nothing in it may depend on a version.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.persistence.size }} }
