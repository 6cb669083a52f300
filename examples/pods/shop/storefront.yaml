# A web server that needs its settings. A pod gets requests only once it has them.
apiVersion: apps/v1
kind: Deployment
metadata: {name: storefront, labels: {quorumd/agent: "true"}}
spec:
  replicas: 2
  # Without a quorum, a rollout waits, and the old pods keep serving their last settings.
  strategy: {rollingUpdate: {maxUnavailable: 0}}
  selector: {matchLabels: {app: storefront}}
  template:
    metadata:
      labels: {app: storefront}
      annotations: {kubectl.kubernetes.io/default-container: storefront}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 4711
        runAsGroup: 4711
        fsGroup: 4711
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: storefront}}
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: storefront
          image: python:3-slim
          command: [python3, /app/storefront.py]
          ports: [{name: http, containerPort: 8080}]
          readinessProbe: {httpGet: {path: /, port: http}, periodSeconds: 2, timeoutSeconds: 3}
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 128Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: quorumd, mountPath: /run/quorumd, readOnly: true}
            - {name: program, mountPath: /app}
      volumes: [{name: program, configMap: {name: storefront}}]
---
apiVersion: v1
kind: Service
metadata: {name: storefront}
spec:
  selector: {app: storefront}
  ports: [{name: http, port: 80, targetPort: http}]
