{{/* The name of the StatefulSet, and the prefix of all other names. A parent chart has the same release name. */}}
{{- define "chainmail.name" -}}
{{- $default := contains .Chart.Name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) -}}
{{ .Values.fullnameOverride | default $default }}
{{- end }}

{{/* The name and the namespace of an object. The arguments are the context and a suffix. */}}
{{- define "chainmail.metadata" -}}
name: {{ include "chainmail.name" (first .) }}{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
{{- end }}

{{/* The DNS name of the headless Service. A member has the name POD.DOMAIN. */}}
{{- define "chainmail.domain" -}}
{{ include "chainmail.name" . }}-headless.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "chainmail.secretName" -}}
{{ .Values.existingSecret | default (include "chainmail.name" .) }}
{{- end }}

{{- define "chainmail.serviceAccountName" -}}
{{ .Values.serviceAccount.name | default (ternary (include "chainmail.name" .) "default" .Values.serviceAccount.create) }}
{{- end }}

{{- define "chainmail.memberLabels" -}}
{app.kubernetes.io/name: chainmail, app.kubernetes.io/instance: {{ include "chainmail.name" . | quote }}}
{{- end }}

{{/* By this, the Job tells whether the StatefulSet has been updated already. */}}
{{- define "chainmail.revision" -}}
{{ list .Chart.Version .Values | toJson | sha256sum | trunc 16 }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "chainmail.container" -}}
{{- /* With a default, an upgrade that has lost its values would replace the application. */ -}}
image: {{ required "set image; an upgrade needs --reuse-values, or all values in -f FILE" .Values.image | quote }}
command: [{{ .Values.command | quote }}]
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The resources of a container that runs one command. A ResourceQuota may require some. */}}
{{- define "chainmail.commandResources" -}}
{requests: {cpu: 50m, memory: 64Mi}, limits: {memory: 512Mi}}
{{- end }}

{{/* The volume with which a container reaches the API server. Unlike automountServiceAccountToken, it is not for all. */}}
{{- define "chainmail.accountVolume" -}}
- name: account
  projected:
    sources:
      - serviceAccountToken: {path: token}
      - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
      - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
{{- end }}

{{/*
The key of the token file in the Secret. It is that of an existingSecret, so that adopting the chart's own
restarts no pod. But pods of 0.1.0 mount that key, and would not start again with the right metrics in it.
*/}}
{{- define "chainmail.tokensKey" -}}
{{- $data := (lookup "v1" "Secret" .Release.Namespace (include "chainmail.name" .)).data | default dict -}}
{{- $oldLine := printf "read sha256:%s" (get $data "read-token" | b64dec | sha256sum) -}}
{{- if and (not .Values.existingSecret) (get $data "tokens" | b64dec | contains $oldLine) }}tokens-2{{ else }}tokens{{ end -}}
{{- end }}

{{/*
How the members are spread. The copies of a key are in different zones. Without zones, any two members
share keys, so they should not share a machine while another one has fewer.

These are only preferences. A requirement would also apply to a pod whose volume has fixed its place long
ago, and keep it pending while another zone is down or has fewer members. The Job checks the zones instead.
*/}}
{{- define "chainmail.spread" -}}
{{- $members := printf "{matchLabels: %s}" (include "chainmail.memberLabels" .) -}}
topologySpreadConstraints:
  {{- range list "kubernetes.io/hostname" .Values.zoneLabel | compact | uniq }}
  - topologyKey: {{ quote . }}
    whenUnsatisfiable: ScheduleAnyway
    maxSkew: 1
    nodeTaintsPolicy: Honor
    labelSelector: {{ $members }}
  {{- end }}
{{- with .Values.zoneLabel }}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: {{ quote . }}, operator: Exists}]}]
  # The constraints above share one score, in which an empty machine outweighs a zone with fewer members.
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - {weight: 100, podAffinityTerm: {topologyKey: {{ quote . }}, labelSelector: {{ $members }}}}
{{- end }}
{{- end }}

{{/* The members' configuration. It must not depend on replicas, or scaling would restart all members. */}}
{{- define "chainmail.config" -}}
{{- $domain := include "chainmail.domain" . -}}
node_id   = env("POD_NAME")
advertise = "${env("POD_NAME")}.{{ $domain }}"
{{- with .Values.publicPort }}
public_addr = ":{{ . }}"
{{- end }}
server {
  # The first three pods form a cluster, unless a running pod belongs to one already.
  bootstrap_expect = env("POD_INDEX") < 3 ? 3 : 0
  {{- with (.Values.bootstrap).from }}
  bootstrap_from   = {{ quote . }}
  bootstrap_as_of  = {{ quote $.Values.bootstrap.asOf }}
  {{- end }}
  retry_join = [
    "dns:{{ $domain }}:8621",
    {{- range until 3 }}
    "{{ include "chainmail.name" $ }}-{{ . }}.{{ $domain }}:8621",
    {{- end }}
  ]
}
tls {
  ca_file   = "/etc/cluster-ca/ca.pem"
  cert_file = "/etc/cluster-tls/${env("POD_NAME")}.pem"
  key_file  = "/etc/cluster-tls/${env("POD_NAME")}-key.pem"
}
acl {
  token_file = "/etc/cluster-acl/tokens"
}
{{- if (.Values.backup).to }}
backup {
  {{- /* After --reuse-values from an earlier chart, the defaults are missing. */}}
  {{- range $key, $value := omit .Values.backup "existingSecret" }}
  {{ $key }} = {{ quote $value }}
  {{- end }}
}
{{- end }}
{{- end }}
