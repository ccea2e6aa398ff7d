# The names of the members, for each other and for callers.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # members find each other before they are ready
  selector: {{ include "chainmail.memberLabels" . }}
  ports:
    - {name: https, port: 8620}
    - {name: cluster, port: 8621}
{{- with .Values.publicPort }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-public
spec:
  selector: {{ include "chainmail.memberLabels" $ }}
  ports:
    - {name: http, port: {{ . }}}
{{- end }}
