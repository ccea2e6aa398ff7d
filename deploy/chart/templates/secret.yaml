{{- if not .Values.existingSecret }}
{{- $name := include "chainmail.name" . }}
{{- $live := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $data := $live.data }}
{{- $members := dig "metadata" "annotations" "chainmail/members" 0 $live | int }}
{{- $oldVolume := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name) }}
{{- if and .Release.IsInstall $oldVolume (gt $members (int .Values.replicas)) }}
  {{- fail (printf "the volumes of an earlier install hold the keys of %d members; install with replicas=%[1]d, and scale down after that" $members) }}
{{- end }}
{{- if and (not $data) .Release.IsUpgrade (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
  {{- fail (printf "the Secret %s is missing, and the members would not accept a new CA; restore it from: helm get manifest %s" $name .Release.Name) }}
{{- end }}
{{- if not $data }}
  {{- $ca := genCAWithKey "Chainmail CA" 36500 (genPrivateKey "ecdsa") }}
  {{- $data = dict "ca.pem" (b64enc $ca.Cert) "ca-key.pem" (b64enc $ca.Key) }}
  {{- range list "token" "read-token" }}
    {{- $_ := set $data . (b64enc (randAlphaNum 48)) }}
  {{- end }}
{{- end }}
{{- $operator := printf "operate sha256:%s" (b64dec $data.token | trim | sha256sum) }}
{{- $scraper := printf "sha256:%s" (get $data "read-token" | b64dec | sha256sum) }}
{{- $oldRight := ternary "metrics" "read" (eq (include "chainmail.tokensKey" .) "tokens") }}
{{- range $key, $right := dict "tokens" $oldRight "tokens-2" "metrics" }}
  {{- $_ := set $data $key (concat (list $operator (printf "%s %s" $right $scraper)) $.Values.grants | join "\n" | b64enc) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "chainmail.metadata" (list . "") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep # like the volumes, so that callers still trust a new install
    argocd.argoproj.io/sync-options: Prune=false # also when it becomes the existingSecret
    chainmail/members: "{{ int .Values.replicas }}"
data: {{ toJson $data }}
{{- end }}
