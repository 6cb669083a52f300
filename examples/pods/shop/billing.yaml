# A worker of which one copy leads. Without a quorum, all copies start and stand by.
apiVersion: apps/v1
kind: Deployment
metadata: {name: billing, labels: {quorumd/agent: "true"}}
spec:
  replicas: 2
  selector: {matchLabels: {app: billing}}
  template:
    metadata:
      labels: {app: billing}
      annotations: {kubectl.kubernetes.io/default-container: billing}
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
          labelSelector: {matchLabels: {app: billing}}
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: billing
          image: python:3-slim
          command: [python3, /app/leader.py]
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 128Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: quorumd, mountPath: /run/quorumd, readOnly: true}
            - {name: program, mountPath: /app}
      volumes: [{name: program, configMap: {name: billing}}]
