# Adds an agent as a native sidecar, which starts before the application and stops after it.
apiVersion: apps/v1
kind: Deployment
metadata: {name: any}
spec:
  template:
    spec:
      shareProcessNamespace: true # The agent sees the application exit, and hands over at once.
      initContainers:
        # The agent has no probes. Without a quorum, a startup probe would keep the application
        # from starting, and a readiness probe would take all its pods out of their Service.
        - name: agent
          image: quorumd
          restartPolicy: Always
          args: [agent, --token-file, /run/secrets/quorumd/token]
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 256Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: quorumd, mountPath: /run/quorumd}
            - {name: quorumd-token, mountPath: /run/secrets/quorumd}
      volumes:
        - {name: quorumd, emptyDir: {}}
        - {name: quorumd-token, secret: {secretName: quorumd-token, defaultMode: 0440}}
