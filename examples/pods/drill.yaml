# A pod that you start to read the backups, and to restore one into a temporary cluster.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: drill, namespace: quorumd-backup}
spec:
  serviceName: drill
  replicas: 0
  selector: {matchLabels: {app: drill}}
  template:
    metadata:
      labels: {app: drill}
      annotations: {kubectl.kubernetes.io/default-container: quorumd}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      securityContext:
        runAsNonRoot: true
        runAsUser: 4700
        runAsGroup: 4700
        fsGroup: 4700
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: quorumd
          image: quorumd
          args: [dev, --voters, "1", --dir, /var/lib/quorumd/drill]
          workingDir: /backups
          env: [{name: QUORUMD_SOCKET, value: /var/lib/quorumd/drill/n1/quorumd.sock}]
          resources: {requests: {cpu: 100m, memory: 256Mi}, limits: {memory: 2Gi}}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          startupProbe:
            exec: {command: [quorumctl, status, --wait, 5s]}
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 30
          volumeMounts:
            - {name: backups, mountPath: /backups, readOnly: true}
            - {name: data, mountPath: /var/lib/quorumd}
        # The image of quorumd has neither `ls` nor `cat`.
        - name: files
          image: kubectl
          command: [tail, -f, /dev/null]
          workingDir: /backups
          resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {memory: 64Mi}}
          securityContext: *restricted
          volumeMounts: [{name: backups, mountPath: /backups, readOnly: true}]
      volumes:
        - {name: backups, persistentVolumeClaim: {claimName: backups}}
        - {name: data, emptyDir: {}}
