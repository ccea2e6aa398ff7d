{{- if .Values.guardScaling }}
{{- $name := printf "chainmail.%s.%s" .Release.Namespace .Release.Name }}
# The number of pods may only change together with the annotation that Helm sets. kubectl scale and
# autoscalers send a Scale object, which has no annotations, and no replicas if their number is 0.
# kubectl apply may have the annotation from helm template, but does not wait for the hooks.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [{{ .Release.Name | quote }}]
  variables:
    - {name: replicas, expression: "object.spec.?replicas.orValue(0)"}
    - {name: isKubectl, expression: "string(request.options.?fieldManager.orValue('')).startsWith('kubectl')"}
  validations:
    - expression: >-
        variables.replicas == oldObject.spec.?replicas.orValue(0) ||
        !variables.isKubectl && string(variables.replicas) == object.metadata.?annotations['chainmail/members'].orValue('')
      messageExpression: >-
        'the keys must move together with the pods; run: helm upgrade {{ .Release.Name }} CHART
        --namespace {{ .Release.Namespace }} --reuse-values --set replicas=' + string(variables.replicas)
    - expression: object.spec.?ordinals.?start.orValue(0) == 0
      message: the members are numbered from 0, and another start would end pods that hold keys
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
