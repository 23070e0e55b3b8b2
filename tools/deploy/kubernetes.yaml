# Three nodes. They need the image and the secret `meridian`: see docs/installation.md.
apiVersion: v1
kind: Service
metadata:
  name: meridian
spec:
  selector: {app.kubernetes.io/name: meridian}
  ports:
    - {name: client, port: 7401}
    - {name: http, port: 7402}
---
apiVersion: v1
kind: Service
metadata:
  name: meridian-nodes
spec:
  clusterIP: None
  # Nodes must find each other before they can be ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: meridian}
  ports:
    - {name: gossip, port: 7400}
    - {name: gossip-udp, port: 7400, protocol: UDP}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: meridian
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: meridian}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: meridian
spec:
  serviceName: meridian-nodes
  # At the first start, --seeds should name all pods: see docs/installation.md.
  replicas: 3
  # One node alone does not become ready. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: meridian}
  template:
    metadata:
      labels: {app.kubernetes.io/name: meridian}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7402"}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: meridian}
      containers:
        - name: meridian
          # Replace this with the name under which you have pushed the image.
          image: meridian:0.1.0
          args:
            - --config=/etc/meridian/meridian.toml
            - --cluster-enabled=yes
            - --cluster-announce-ip=$(POD_IP)
            - --node-name=$(POD_NAME)
            - --machine=$(HOST_IP)
            - --seeds
            - meridian-0.meridian-nodes
            - meridian-1.meridian-nodes
            - meridian-2.meridian-nodes
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
          ports:
            - {name: gossip, containerPort: 7400}
            - {name: gossip-udp, containerPort: 7400, protocol: UDP}
            - {name: client, containerPort: 7401}
            - {name: http, containerPort: 7402}
          # The HTTP port opens after the replay of the log, which may take ten minutes here.
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 2
            failureThreshold: 300
          # Restarts a process that hangs for a minute, whatever the state of the cluster is.
          livenessProbe:
            httpGet: {path: /livez, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          # Not /healthz: one partition without a leader would take all pods out of the service.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: configuration, mountPath: /etc/meridian, readOnly: true}
      volumes:
        - name: configuration
          secret: {secretName: meridian}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
