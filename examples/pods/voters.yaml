# Three voters. Their own namespace keeps the cluster's secret away from applications.
apiVersion: v1
kind: Namespace
metadata: {name: quorumd, labels: {pod-security.kubernetes.io/enforce: restricted}}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: quorumd}
value: 1000000
description: Voters take precedence over the applications that depend on them.
---
# The names by which peers and Prometheus find a voter, even if it is not ready.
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
      priorityClassName: quorumd
      # Two voters on one node would take the quorum with them.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app: quorumd}}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector: {matchLabels: {app: quorumd}}
      containers:
        - name: quorumd
          image: quorumd
          ports:
            - {name: peers, containerPort: 7400}
            - {name: metrics, containerPort: 7402}
            - {name: agents, containerPort: 7403}
          # The memory fits the quota in quorumd.yaml. A CPU limit would delay heartbeats.
          resources:
            requests: {cpu: 500m, memory: 2Gi}
            limits: {memory: 2Gi}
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
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 4Gi}}}
