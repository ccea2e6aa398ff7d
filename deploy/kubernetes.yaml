# Three members. deploy/README.md has the commands that create the Secret with their certificates.
apiVersion: v1
kind: ConfigMap
metadata:
  name: chainmail
data:
  member.hcl: |
    node_id   = env("HOSTNAME")
    advertise = "${env("HOSTNAME")}.chainmail"
    server {
      bootstrap_expect = 3
      # A cluster is formed only if all of these answer. So new pods cannot form a second one while the first three are away.
      retry_join       = ["dns:chainmail:8621", "chainmail-0.chainmail:8621", "chainmail-1.chainmail:8621", "chainmail-2.chainmail:8621"]
    }
    tls {
      ca_file   = "/etc/cluster-secret/ca.pem"
      cert_file = "/etc/cluster-secret/${env("HOSTNAME")}.pem"
      key_file  = "/etc/cluster-secret/${env("HOSTNAME")}-key.pem"
    }
    acl {
      token_file = "/etc/cluster-secret/tokens"
    }
---
# The name of all members, for themselves and for callers. Callers try the next address if one does not answer.
apiVersion: v1
kind: Service
metadata:
  name: chainmail
spec:
  clusterIP: None
  publishNotReadyAddresses: true # members find each other before they are ready
  selector:
    app: chainmail
  ports:
    - name: http
      port: 8620
    - name: cluster
      port: 8621
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: chainmail
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: chainmail
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: chainmail
spec:
  serviceName: chainmail
  replicas: 3
  podManagementPolicy: Parallel # the first members form the cluster together
  selector:
    matchLabels:
      app: chainmail
  template:
    metadata:
      labels:
        app: chainmail
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 90 # with leave_on_terminate, allow enough time to move all copies
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: chainmail
      containers:
        - name: member
          image: chainmail
          args: ["agent", "--config", "/etc/cluster"]
          ports:
            - name: http
              containerPort: 8620
            - name: cluster
              containerPort: 8621
          env:
            - name: CLUSTER_CA_FILE # this and the token are for the command cluster
              value: /etc/cluster-secret/ca.pem
            - name: CLUSTER_TOKEN
              valueFrom:
                secretKeyRef:
                  name: chainmail
                  key: token
          resources:
            requests:
              cpu: "1"
              memory: 2Gi
            limits:
              memory: 2Gi
          # A rolling update restarts the next pod when this one is ready. A pod is not ready before the whole cluster has been
          # healthy once since its start. Later, its readiness is its own, so that one dead member does not take the others out
          # of their Services. The threshold is so high because a restart would not help a member that waits for others.
          startupProbe:
            exec:
              command: ["cluster", "status", "--wait-ready", "--timeout", "5s"]
            timeoutSeconds: 10
            periodSeconds: 5
            failureThreshold: 1000000000
          readinessProbe:
            httpGet:
              scheme: HTTPS
              port: http
              path: /readyz
            timeoutSeconds: 5
            periodSeconds: 5
          livenessProbe:
            httpGet:
              scheme: HTTPS
              port: http
              path: /livez
            timeoutSeconds: 5
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /var/lib/cluster
            - name: config
              mountPath: /etc/cluster
            - name: secret
              mountPath: /etc/cluster-secret
      volumes:
        - name: config
          configMap:
            name: chainmail
        - name: secret
          secret:
            secretName: chainmail
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 10Gi
