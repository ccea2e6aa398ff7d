{{- /*
The ring shrinks before Helm changes the StatefulSet, and grows after that. A rollback reuses the hooks
of its revision, so only the Job itself can tell in which direction the ring must go.

The first hook needs a cluster that answers. So an upgrade that ends no pod omits it, and can repair
a cluster that is down.
*/}}
{{- $replicas := int .Values.replicas }}
{{- $liveReplicas := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "spec" "replicas" 0 | int }}
{{- /* Pods outlive a StatefulSet that is deleted with --cascade=orphan. */}}
{{- $hasSurplusPod := lookup "v1" "Pod" .Release.Namespace (printf "%s-%d" .Release.Name $replicas) | empty | not }}
{{- /* In helm template, lookup finds nothing. */}}
{{- $isOffline := lookup "v1" "Secret" .Release.Namespace (include "chainmail.secretName" .) | empty }}
{{- $mayEndPods := or (gt $liveReplicas $replicas) $hasSurplusPod $isOffline }}
{{- $before := ternary "pre-upgrade,pre-rollback" "pre-rollback" $mayEndPods }}

{{- $members := list }}
{{- $addresses := list }}
{{- range until $replicas }}
  {{- $pod := printf "%s-%d" $.Release.Name . }}
  {{- $members = append $members $pod }}
  {{- $addresses = append $addresses (printf "%s.%s:8620" $pod (include "chainmail.domain" $)) }}
{{- end }}

{{- range $events := list $before "post-install,post-upgrade,post-rollback" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # The Job of an interrupted upgrade has an obsolete target. All hooks have the same name, so that
  # before-hook-creation deletes that Job.
  name: {{ $.Release.Name }}-members
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 20 # it fails while no member answers; this lasts for more than two hours
  podFailurePolicy:
    rules:
      - action: FailJob # refused or aborted, wrong usage, or a failed check of the plan
        onExitCodes: {operator: In, values: [1, 2, 7]}
  template:
    spec:
      {{- /* The members' anti-affinity could keep this pod from every machine. */}}
      {{- omit $.Values.podSpec "affinity" "topologySpreadConstraints" | toYaml | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: change
          {{- include "chainmail.container" $ | nindent 10 }}
          args:
            - change
            - apply
            - --members={{ join "," $members }}
            - --http-addr={{ join "," $addresses }}
            - --retarget
            - --yes
            {{- if eq $events $before }}
            - --if-shrinking
            {{- end }}
          env:
            {{- include "chainmail.commandEnv" $ | nindent 12 }}
          resources: {{ include "chainmail.commandResources" $ }}
          volumeMounts:
            - {name: ca, mountPath: /etc/cluster-ca}
      volumes:
        {{- include "chainmail.caVolume" $ | nindent 8 }}
{{- end }}
