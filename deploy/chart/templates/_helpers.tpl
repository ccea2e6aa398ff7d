{{/* The DNS name of the headless Service. A member has the name POD.DOMAIN. */}}
{{- define "chainmail.domain" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "chainmail.secretName" -}}
{{ .Values.existingSecret | default .Release.Name }}
{{- end }}

{{- define "chainmail.memberLabels" -}}
{app.kubernetes.io/name: chainmail, app.kubernetes.io/instance: {{ .Release.Name | quote }}}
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

{{/* The variables with which the binary's commands reach the API. */}}
{{- define "chainmail.commandEnv" -}}
- {name: CLUSTER_CA_FILE, value: /etc/cluster-ca/ca.pem}
- name: CLUSTER_TOKEN
  valueFrom:
    secretKeyRef: {name: {{ include "chainmail.secretName" . | quote }}, key: token}
{{- end }}

{{/* The volume with the certificate of the CA, but without its key. */}}
{{- define "chainmail.caVolume" -}}
- name: ca
  secret:
    secretName: {{ include "chainmail.secretName" . | quote }}
    items: [{key: ca.pem, path: ca.pem}]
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
  retry_join = [
    "dns:{{ $domain }}:8621",
    {{- range until 3 }}
    "{{ $.Release.Name }}-{{ . }}.{{ $domain }}:8621",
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
{{- end }}
