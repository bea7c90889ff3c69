# Three nodes in front of the pods of the headless service `servers`, which is not part of this file.
# Set `image` to where you have pushed it, then:
#
#   kubectl create secret generic tcpffee --from-literal=peer_secret="$(head -c 32 /dev/urandom | base64)"
#   kubectl apply -f kubernetes.yaml
#
# A changed ConfigMap takes a minute or two to reach the pods. Then apply it; no connection is cut:
#
#   for n in 0 1 2; do kubectl exec tcpffee-$n -- tcpffee reload; done
#
# If the reload asks for a restart, use `kubectl rollout restart statefulset tcpffee`.
apiVersion: v1
kind: ConfigMap
metadata:
  name: tcpffee
data:
  tcpffee.toml: |
    bind_addr = "0.0.0.0"
    ports = 5280
    expiration = "5m"
    discover = "servers"
    healthchecks = [{}]
    stats_bind_socket = "0.0.0.0:2340"
    raft_bind_addr = "0.0.0.0"
    peer_secret_file = "/run/secrets/tcpffee/peer_secret"
    peers = [
        { host = "tcpffee-0.tcpffee-peers" },
        { host = "tcpffee-1.tcpffee-peers" },
        { host = "tcpffee-2.tcpffee-peers" },
    ]
---
apiVersion: v1
kind: Service
metadata:
  name: tcpffee-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes become ready only when they have found each other
  selector:
    app: tcpffee
  ports:
    - { name: statistics, port: 2340 }
---
apiVersion: v1
kind: Service
metadata:
  name: tcpffee
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local # keeps the clients' addresses, which are their keys
  selector:
    app: tcpffee
  ports:
    - { name: clients, port: 5280 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tcpffee
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: tcpffee
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tcpffee
spec:
  serviceName: tcpffee-peers
  replicas: 3
  podManagementPolicy: Parallel # the first start needs all nodes
  # Longer than the cluster's DNS caches a name (30 s) plus 5 s. Otherwise two new pods cannot find each other.
  # Before Kubernetes 1.34 this has no effect with Parallel; add `initialDelaySeconds: 40` to the readinessProbe there.
  minReadySeconds: 40
  selector:
    matchLabels:
      app: tcpffee
  template:
    metadata:
      labels:
        app: tcpffee
    spec:
      enableServiceLinks: false # their variables would begin with TCPFFEE_
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 45 # longer than preStop plus shutdown_grace
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: tcpffee
      containers:
        - name: tcpffee
          image: tcpffee:0.10.0
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          ports:
            - { name: clients, containerPort: 5280 }
            - { name: statistics, containerPort: 2340 }
          lifecycle:
            preStop: # the Service sends clients here for a moment after the pod is deleted
              exec: { command: [sleep, "5"] }
          startupProbe:
            tcpSocket: { port: statistics }
            periodSeconds: 2
            failureThreshold: 150
          readinessProbe:
            httpGet: { path: /api/v1/ready, port: statistics }
            periodSeconds: 2
          # Not /api/v1/health: that also fails if the servers do, and a restart would cut connections.
          livenessProbe:
            tcpSocket: { port: statistics }
          volumeMounts:
            - { name: config, mountPath: /etc/tcpffee, readOnly: true }
            - { name: secret, mountPath: /run/secrets/tcpffee, readOnly: true }
            - { name: state, mountPath: /var/lib/tcpffee }
      volumes:
        - name: config
          configMap: { name: tcpffee }
        - name: secret
          secret: { secretName: tcpffee, defaultMode: 288 } # 0440
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 2Gi
