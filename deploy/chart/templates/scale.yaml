{{- /*
One Job changes both the ring and the number of pods; see server/kubernetes.go. It runs before each update
of the StatefulSet, which then has the right number already. It runs again after that, for the first install,
and to finish an interrupted change.

Argo CD would take pre-upgrade for PreSync, and run it at the first install too, when the Job's service
account does not exist yet. So it has hooks of its own, and waves: the account, the Job, and all the rest.
*/}}
{{- $name := include "chainmail.name" . }}
{{- /* The account is also missing in the upgrade of a parent chart that enables this one. */}}
{{- $isOnline := lookup "v1" "ServiceAccount" .Release.Namespace "default" }}
{{- $lacksAccount := and $isOnline (not (lookup "v1" "ServiceAccount" .Release.Namespace (printf "%s-scale" $name))) }}
{{- $addresses := list }}
{{- range until (int .Values.replicas) }}
  {{- $addresses = append $addresses (printf "%s-%d.%s:8620" $name . (include "chainmail.domain" $)) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "chainmail.metadata" (list . "-scale") | nindent 2 }}
  annotations: {argocd.argoproj.io/sync-wave: "-2"}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "chainmail.metadata" (list . "-scale") | nindent 2 }}
  annotations: {argocd.argoproj.io/sync-wave: "-2"}
rules:
  - {verbs: [get], apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}]}
  - {verbs: [patch], apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [{{ $name }}]}
  - {verbs: [get], apiGroups: [""], resources: [pods]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "chainmail.metadata" (list . "-scale") | nindent 2 }}
  annotations: {argocd.argoproj.io/sync-wave: "-2"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-scale}
subjects: [{kind: ServiceAccount, name: {{ $name }}-scale, namespace: {{ .Release.Namespace | quote }}}]
---
apiVersion: batch/v1
kind: Job
metadata:
  # The Job of an interrupted upgrade has an obsolete target. The name is always the same, so that the next
  # Job cannot start before that one has been deleted.
  {{- include "chainmail.metadata" (list . "-scale") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ if not $lacksAccount }}pre-upgrade,{{ end }}pre-rollback,post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    argocd.argoproj.io/hook: Sync,PostSync
    argocd.argoproj.io/sync-wave: "-1"
spec:
  backoffLimit: 20 # it fails while no member answers; this lasts for more than two hours
  podFailurePolicy:
    rules:
      - action: FailJob # refused or aborted, wrong usage, or a failed check of the plan
        onExitCodes: {operator: In, values: [1, 2, 7]}
  template:
    metadata:
      labels: {{ toJson .Values.scaleJob.podLabels }}
      annotations: {{ toJson .Values.scaleJob.podAnnotations }}
    spec:
      {{- /* The members' anti-affinity could keep this pod from every machine. */}}
      {{- omit .Values.podSpec "affinity" "topologySpreadConstraints" "shareProcessNamespace" | toYaml | nindent 6 }}
      # A crash must not look like wrong usage. With GOTRACEBACK=crash, Go dies of SIGABRT instead of
      # exiting with 2, unless it is process 1.
      shareProcessNamespace: {{ not .Values.podSpec.hostPID }}
      serviceAccountName: {{ $name }}-scale
      restartPolicy: Never
      containers:
        - name: scale
          {{- include "chainmail.container" . | nindent 10 }}
          args:
            - kubernetes
            - scale
            - {{ $name }}
            - "{{ int .Values.replicas }}"
            - --revision={{ include "chainmail.revision" . }}
            - --http-addr={{ join "," $addresses }}
            - --ca-file=/etc/cluster-ca/ca.pem
            - --yes
          # The Secret is optional, because before the first install it is neither there nor needed.
          env:
            - {name: GOTRACEBACK, value: crash}
            {{- if .Values.zoneLabel }}
            - {name: CLUSTER_MIN_ZONES, value: "3"} # an older image would refuse the flag
            {{- end }}
            - {name: CLUSTER_TOKEN_FILE, value: /etc/cluster-ca/token} # as in the members' pods
            - name: CLUSTER_TOKEN
              valueFrom:
                secretKeyRef: {name: {{ include "chainmail.secretName" . | quote }}, key: token, optional: true}
          resources: {{ include "chainmail.commandResources" . }}
          volumeMounts:
            - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount}
            - {name: ca, mountPath: /etc/cluster-ca}
      volumes:
        {{- include "chainmail.accountVolume" . | nindent 8 }}
        - name: ca
          secret:
            secretName: {{ include "chainmail.secretName" . | quote }}
            items: [{key: ca.pem, path: ca.pem}, {key: token, path: token}]
            optional: true
