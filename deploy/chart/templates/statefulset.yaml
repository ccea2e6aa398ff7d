{{- if lt (int .Values.replicas) 3 }}
  {{- fail (printf "replicas is %v, but each key needs 3 members; to stop all and keep their volumes, use helm uninstall" .Values.replicas) }}
{{- end }}
{{- $name := include "chainmail.name" . }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $waitSeconds := sub (int .Values.podSpec.terminationGracePeriodSeconds) 30 }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "chainmail.metadata" (list . "") | nindent 2 }}
  annotations:
    chainmail/revision: {{ include "chainmail.revision" . | quote }}
spec:
  serviceName: {{ $name }}-headless
  replicas: {{ int .Values.replicas }}
  podManagementPolicy: Parallel # the first members form the cluster together
  updateStrategy: {{ toJson .Values.updateStrategy }}
  selector:
    matchLabels: {{ include "chainmail.memberLabels" . }}
  template:
    metadata:
      labels: {{ merge (include "chainmail.memberLabels" . | fromYaml) .Values.podLabels | toJson }}
      annotations:
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        # The configuration is in annotations, so that each pod keeps its version. A broken ConfigMap
        # would reach all pods at once.
        chainmail/member.hcl: |
          {{- include "chainmail.config" . | nindent 10 }}
        chainmail/user.hcl: {{ .Values.config | default "" | quote }}
    spec:
      {{- mergeOverwrite (include "chainmail.spread" . | fromYaml) .Values.podSpec | toYaml | nindent 6 }}
      serviceAccountName: {{ include "chainmail.serviceAccountName" . | quote }}
      initContainers:
        {{- if .Values.zoneLabel }}
        - name: zone # before Kubernetes 1.35, the downward API has no label of the node
          {{- include "chainmail.container" . | nindent 10 }}
          args: [kubernetes, zone, $(NODE_NAME), {{ .Values.zoneLabel | quote }}, /etc/cluster/zone.hcl]
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          resources: {{ include "chainmail.commandResources" . }}
          volumeMounts:
            - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount}
            - {name: config, mountPath: /etc/cluster}
        {{- end }}
        - name: certificate # only this container sees the key of the CA
          {{- include "chainmail.container" . | nindent 10 }}
          args:
            - tls
            - cert
            - $(POD_NAME)
            - --host=$(POD_NAME).{{ include "chainmail.domain" . }}
            - --host={{ $name }},{{ $service }},{{ $service }}.svc,{{ $service }}.svc.cluster.local
            - --days={{ int .Values.certificateDays }}
            - --ca-dir=/etc/cluster-ca
            - --dir=/etc/cluster-tls
            - --overwrite # an init container may run again
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          resources: {{ include "chainmail.commandResources" . }}
          volumeMounts:
            - {name: ca-key, mountPath: /etc/cluster-ca}
            - {name: tls, mountPath: /etc/cluster-tls}
      containers:
        - name: member
          {{- include "chainmail.container" . | nindent 10 }}
          args: [agent, --config, /etc/cluster]
          ports:
            - {name: https, containerPort: 8620}
            - {name: cluster, containerPort: 8621}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_INDEX, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
            - {name: CLUSTER_CA_FILE, value: /etc/cluster-ca/ca.pem}
            # The probe and the hook read the file, which follows the Secret. CLUSTER_TOKEN does not. It is for the
            # application, and for an image that knows no such file.
            - {name: CLUSTER_TOKEN_FILE, value: /etc/cluster-acl/token}
            - {name: CLUSTER_TOKEN, valueFrom: {secretKeyRef: {name: {{ include "chainmail.secretName" . | quote }}, key: token}}}
            {{- if (.Values.backup).existingSecret }}
            # These files follow a rotation of the keys. The variables below do not.
            - {name: CLUSTER_AWS_KEYS_DIR, value: /etc/cluster-backup}
            {{- end }}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          {{- with (.Values.backup).existingSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          resources: {{ toJson .Values.resources }}
          # The probes ask only about this member. This one keeps the liveness probe from ending a member
          # that waits for others, which a restart would not help. Hence its threshold.
          startupProbe:
            exec:
              command: [{{ .Values.command | quote }}, health, --timeout, 5s]
            timeoutSeconds: 10
            periodSeconds: 5
            failureThreshold: 1000000000
          readinessProbe:
            httpGet: {scheme: HTTPS, port: 8620, path: /readyz}
            timeoutSeconds: 5
            periodSeconds: 5
          livenessProbe:
            httpGet: {scheme: HTTPS, port: 8620, path: /livez}
            timeoutSeconds: 5
            failureThreshold: 6
          # A pod ends when the others can do without it, or when only the time for its shutdown is left.
          # During the delay, the Services stop sending connections to it.
          lifecycle:
            preStop:
              exec:
                command: [{{ .Values.command | quote }}, may-stop, --delay, 5s, --timeout, {{ $waitSeconds }}s]
          volumeMounts:
            - {name: data, mountPath: /var/lib/cluster}
            - {name: config, mountPath: /etc/cluster}
            - {name: annotations, mountPath: /etc/cluster/member.hcl, subPath: member.hcl}
            - {name: annotations, mountPath: /etc/cluster/user.hcl, subPath: user.hcl}
            - {name: acl, mountPath: /etc/cluster-acl}
            - {name: ca, mountPath: /etc/cluster-ca}
            - {name: tls, mountPath: /etc/cluster-tls}
            {{- if (.Values.backup).existingSecret }}
            - {name: backup-keys, mountPath: /etc/cluster-backup}
            {{- end }}
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- with (.Values.backup).existingSecret }}
        - {name: backup-keys, secret: {secretName: {{ quote . }}}}
        {{- end }}
        {{- range .Values.volumes }}
        - {{ toJson . }}
        {{- end }}
        {{- if .Values.zoneLabel }}
        {{- include "chainmail.accountVolume" . | nindent 8 }}
        {{- end }}
        - {name: config, emptyDir: {medium: Memory}}
        - name: annotations
          downwardAPI:
            items:
              - {path: member.hcl, fieldRef: {fieldPath: "metadata.annotations['chainmail/member.hcl']"}}
              - {path: user.hcl, fieldRef: {fieldPath: "metadata.annotations['chainmail/user.hcl']"}}
        - {name: tls, emptyDir: {medium: Memory}}
        - name: acl
          secret:
            secretName: {{ include "chainmail.secretName" . | quote }}
            items: [{key: {{ include "chainmail.tokensKey" . }}, path: tokens}, {key: token, path: token}]
        - name: ca-key
          secret:
            secretName: {{ include "chainmail.secretName" . | quote }}
            items: [{key: ca.pem, path: ca.pem}, {key: ca-key.pem, path: ca-key.pem}]
        - name: ca
          secret:
            secretName: {{ include "chainmail.secretName" . | quote }}
            items: [{key: ca.pem, path: ca.pem}]
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size | quote }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "chainmail.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "chainmail.memberLabels" . }}
