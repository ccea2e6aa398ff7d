# The number of members, at least 3; each key has 3 copies, however many there are. Change it in either direction.
replicas: 3

# The label of the nodes that gives members their zone, usually topology.kubernetes.io/zone. The pods are then
# spread over the zones that have room, which must be at least 3. Set it at the install: a volume stays in its zone.
# This needs the right to create a ClusterRole, which lets the members' service account get nodes.
zoneLabel: ""

# Required: the image of deploy/Dockerfile, or that of your own binary that calls server.Main or server.Run.
image: ""
# That binary, as a path or as a name in the image's PATH.
command: cluster

# The port of the application's own routes (public_addr). Unless it is 0, the Service NAME-public has it.
publicPort: 0

# Scheduled backups; see docs/operate/backup.md. Without "to", there are none.
backup:
  to: "" # s3://BUCKET/PREFIX, or a directory in volumeMounts that all pods share; none: end the backups
  every: 15m
  full: 24h
  keep: 30d # "0": forever
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. For a role of serviceAccount, append
  # ?credentials=role to "to" instead.
  existingSecret: ""

# The snapshot with whose keys a new cluster begins. It has no effect on a cluster that exists.
bootstrap:
  from: "" # s3://BUCKET/PREFIX/ID with the credentials of backup, or a path in volumeMounts
  asOf: "" # a time such as 2027-01-05T14:00:00Z; default: the newest backup

# More configuration; see config.hcl.example. The chart has the blocks server, tls and acl already.
config: ""
# More lines of the token file, as "cluster token" prints them. A change needs no restart.
# A rollback brings back the lines of its revision.
grants: []
# More environment variables of a member, as in a container.
env: []
# More volumes of a member. Its root file system is read-only.
volumes: [{name: tmp, emptyDir: {}}]
volumeMounts: [{name: tmp, mountPath: /tmp}]

# As in a StatefulSet.
updateStrategy: {type: RollingUpdate}

# A member sizes its caches by the memory limit.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

# The volume of each member. Kubernetes does not let an upgrade change it.
storage:
  size: 10Gi
  className: ""

# Fields of the spec of all pods, such as imagePullSecrets, nodeSelector or tolerations.
podSpec:
  # A pod waits until the others can do without it, but ends 30 s before this is over.
  # If members leave on SIGTERM, add the time that takes.
  terminationGracePeriodSeconds: 120
  automountServiceAccountToken: false
  enableServiceLinks: false # their variables could be taken for flags
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
# More labels and annotations of the members' pods.
podLabels: {}
podAnnotations: {}
# The same for the pod of the Job that scales them. The Job cannot complete beside a sidecar that never ends.
# So if a mesh injects one, turn that off here, as with the label sidecar.istio.io/inject: "false".
scaleJob:
  podLabels: {}
  podAnnotations: {}

# The service account of the members. The Job that scales them has its own.
serviceAccount:
  create: true
  name: "" # default: NAME, or without create, "default"
  annotations: {}

# For the Prometheus Operator. The metrics get the label job="chainmail/NAMESPACE/NAME".
serviceMonitor:
  enabled: false
  labels: {} # by which your Prometheus selects it
  interval: 30s

# By default, the first install creates a Secret with a CA and the operator's token. Name your own if you
# render the chart without access to the cluster, as Argo CD does. That would create another CA each time. It has:
#   ca.pem, ca-key.pem  from "cluster tls ca"
#   token               a token with the right operate, without a line break
#   read-token          one with the right metrics, only for serviceMonitor
#   tokens              the token file, in place of grants
existingSecret: ""
# Each new pod gets a certificate that is valid for this long. Replace the pod before then.
# The CA must be valid for longer.
certificateDays: 1825

# Refuse fewer pods before the ring has shrunk, and another CA. This needs the right to create a ValidatingAdmissionPolicy.
guard: true

# NAME, with which the names of all objects begin. Default: RELEASE-chainmail, or RELEASE if that contains "chainmail".
fullnameOverride: ""
# For the condition of a parent chart. This chart does not read it.
enabled: true
