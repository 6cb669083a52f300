# Three voters. Their own namespace keeps the cluster's secret away from applications.
apiVersion: v1
kind: Namespace
metadata: {name: quorumd, labels: {pod-security.kubernetes.io/enforce: restricted}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: quorumd, namespace: quorumd}
data:
  quorumd.yaml: |
    voters:
      - quorumd-0=quorumd-0.voters.quorumd.svc:7400
      - quorumd-1=quorumd-1.voters.quorumd.svc:7400
      - quorumd-2=quorumd-2.voters.quorumd.svc:7400
    secret_file: /run/secrets/quorumd/cluster.secret
    bootstrap: auto # With `never`, voters that lack their volumes form no second cluster.
    metrics: {listen: ":7402"}
    agents:
      listen: ":7403"
      rules:
        shop: {keys: ["KEY"], read: "shop/*", write: "shop/*", lock: "shop/*", campaign: billing}
---
# The names by which voters find each other, before any of them is ready.
apiVersion: v1
kind: Service
metadata: {name: voters, namespace: quorumd}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: quorumd}
  ports: [{name: peers, port: 7400}]
---
# The address in the agents' tokens, which leads to a voter that is ready.
apiVersion: v1
kind: Service
metadata: {name: agents, namespace: quorumd}
spec:
  selector: {app: quorumd}
  ports: [{name: agents, port: 7403}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: quorumd, namespace: quorumd}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: quorumd}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: quorumd, namespace: quorumd}
spec:
  serviceName: voters
  replicas: 3
  podManagementPolicy: Parallel # The bootstrap needs all voters. Updates still go one by one.
  selector: {matchLabels: {app: quorumd}}
  template:
    metadata: {labels: {app: quorumd}}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 4700
        runAsGroup: 4700
        fsGroup: 4700
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector: {matchLabels: {app: quorumd}}
      containers:
        - name: quorumd
          image: quorumd
          ports: [{name: metrics, containerPort: 7402}]
          resources: {requests: {cpu: 100m, memory: 128Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 1
            failureThreshold: 300
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 3
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 5
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorumd}
            - {name: socket, mountPath: /run/quorumd}
            - {name: config, mountPath: /etc/quorumd}
            - {name: secret, mountPath: /run/secrets/quorumd}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: config, configMap: {name: quorumd}}
        - {name: secret, secret: {secretName: quorumd, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}
