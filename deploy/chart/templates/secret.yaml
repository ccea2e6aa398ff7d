{{- if not .Values.existingSecret }}
{{- $live := lookup "v1" "Secret" .Release.Namespace .Release.Name }}
{{- $data := $live.data }}
{{- $members := dig "metadata" "annotations" "chainmail/members" 0 $live | int }}
{{- $oldVolume := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" .Release.Name) }}
{{- if and .Release.IsInstall $oldVolume (gt $members (int .Values.replicas)) }}
  {{- fail (printf "the volumes of an earlier install hold the keys of %d members; install with replicas=%[1]d, and scale down after that" $members) }}
{{- end }}
{{- if and (not $data) .Release.IsUpgrade (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}
  {{- fail (printf "the Secret %s is missing, and the members would not accept a new CA; restore it from: helm get manifest %s" .Release.Name .Release.Name) }}
{{- end }}
{{- if not $data }}
  {{- $ca := genCAWithKey "Chainmail CA" 36500 (genPrivateKey "ecdsa") }}
  {{- $data = dict "ca.pem" (b64enc $ca.Cert) "ca-key.pem" (b64enc $ca.Key) "token" (b64enc (randAlphaNum 48)) }}
{{- end }}
{{- $operator := printf "operate sha256:%s" (b64dec $data.token | sha256sum) }}
{{- $_ := set $data "tokens" (prepend .Values.grants $operator | join "\n" | b64enc) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  annotations:
    helm.sh/resource-policy: keep # like the volumes, so that callers still trust a new install
    chainmail/members: "{{ int .Values.replicas }}"
data: {{ toJson $data }}
{{- end }}
