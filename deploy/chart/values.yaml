# The number of members, at least 3. Change it with helm upgrade, in either direction.
replicas: 3

# Required: the image of deploy/Dockerfile, or that of your own binary that calls server.Main or server.Run.
image: ""
# That binary, as a path or as a name in the image's PATH.
command: cluster

# The port of the application's own routes (public_addr). Unless it is 0, the Service RELEASE-public has it.
publicPort: 0

# More configuration; see config.hcl.example. The chart has the blocks server, tls and acl already.
# If members leave on SIGTERM, raise podSpec.terminationGracePeriodSeconds (90) to the time that takes.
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
  automountServiceAccountToken: false
  enableServiceLinks: false # their variables could be taken for flags
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}

# By default, the first install creates a Secret with a CA and the operator's token. Name your own if you
# render the chart without access to the cluster, because that would create another CA each time. It has:
#   ca.pem, ca-key.pem  from "cluster tls ca"
#   token               a token with the right operate, without a line break
#   tokens              the token file, in place of grants
existingSecret: ""
# Each new pod gets a certificate that is valid for this long. Replace the pod before then.
# The CA must be valid for longer.
certificateDays: 1825

# Refuse kubectl scale. This needs the right to create a ValidatingAdmissionPolicy.
guardScaling: true
