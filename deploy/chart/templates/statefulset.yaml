{{- if lt (int .Values.replicas) 3 }}
  {{- fail (printf "replicas is %v, but each key needs 3 members; to stop all and keep their volumes, use helm uninstall" .Values.replicas) }}
{{- end }}
{{- $domain := include "chainmail.domain" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  annotations:
    chainmail/members: "{{ int .Values.replicas }}" # see guard.yaml
spec:
  serviceName: {{ .Release.Name }}
  replicas: {{ int .Values.replicas }}
  podManagementPolicy: Parallel # the first members form the cluster together
  updateStrategy: {{ toJson .Values.updateStrategy }}
  selector:
    matchLabels: {{ include "chainmail.memberLabels" . }}
  template:
    metadata:
      labels: {{ include "chainmail.memberLabels" . }}
      # The configuration is in annotations, so that each pod keeps its version. A broken ConfigMap
      # would reach all pods at once.
      annotations:
        chainmail/member.hcl: |
          {{- include "chainmail.config" . | nindent 10 }}
        chainmail/user.hcl: {{ .Values.config | default "" | quote }}
    spec:
      {{- $spread := dict "maxSkew" 1 "topologyKey" "kubernetes.io/hostname" "whenUnsatisfiable" "ScheduleAnyway" }}
      {{- $_ := set $spread "labelSelector" (dict "matchLabels" (include "chainmail.memberLabels" . | fromYaml)) }}
      {{- $defaults := dict "terminationGracePeriodSeconds" 90 "topologySpreadConstraints" (list $spread) }}
      {{- mergeOverwrite $defaults .Values.podSpec | toYaml | nindent 6 }}
      initContainers:
        - name: certificate # only this container sees the key of the CA
          {{- include "chainmail.container" . | nindent 10 }}
          args:
            - tls
            - cert
            - $(POD_NAME)
            - --host=$(POD_NAME).{{ $domain }},{{ $domain }},{{ .Release.Name }}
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
            {{- include "chainmail.commandEnv" . | nindent 12 }}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          resources: {{ toJson .Values.resources }}
          # A rolling update restarts the next pod when this one is ready. A pod is not ready before the
          # whole cluster has been healthy once since its start. Later, its readiness is its own, so that
          # one dead member does not take the others out of their Services. The threshold is so high
          # because a restart would not help a member that waits for others.
          startupProbe:
            exec:
              command: [{{ .Values.command | quote }}, status, --wait-ready, --timeout, 5s]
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
          {{- if .Values.publicPort }}
          lifecycle:
            preStop:
              sleep: {seconds: 5} # until the Service sends no more connections here
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/cluster}
            - {name: config, mountPath: /etc/cluster}
            - {name: acl, mountPath: /etc/cluster-acl}
            - {name: ca, mountPath: /etc/cluster-ca}
            - {name: tls, mountPath: /etc/cluster-tls}
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- range .Values.volumes }}
        - {{ toJson . }}
        {{- end }}
        - name: config
          downwardAPI:
            items:
              - {path: member.hcl, fieldRef: {fieldPath: "metadata.annotations['chainmail/member.hcl']"}}
              - {path: user.hcl, fieldRef: {fieldPath: "metadata.annotations['chainmail/user.hcl']"}}
        - {name: tls, emptyDir: {medium: Memory}}
        - name: acl
          secret:
            secretName: {{ include "chainmail.secretName" . | quote }}
            items: [{key: tokens, path: tokens}]
        - name: ca-key
          secret:
            secretName: {{ include "chainmail.secretName" . | quote }}
            items: [{key: ca.pem, path: ca.pem}, {key: ca-key.pem, path: ca-key.pem}]
        {{- include "chainmail.caVolume" . | nindent 8 }}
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
  name: {{ .Release.Name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "chainmail.memberLabels" . }}
