# Hourly backups to the volume of backup-volume.yaml.
apiVersion: v1
kind: ServiceAccount
metadata: {name: backup, namespace: quorumd-backup}
---
# Only a member can save a backup, so the job runs `quorumctl` in a voter.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: backup, namespace: quorumd}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [get, list]}
  - {apiGroups: [""], resources: [pods/exec], verbs: [get, create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: backup, namespace: quorumd}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: backup}
subjects: [{kind: ServiceAccount, name: backup, namespace: quorumd-backup}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: backup, namespace: quorumd-backup}
spec:
  schedule: "0 * * * *"
  timeZone: UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: 840 # A job that hangs must not block the next one.
      ttlSecondsAfterFinished: 86400
      template:
        spec:
          serviceAccountName: backup
          restartPolicy: Never
          securityContext:
            runAsNonRoot: true
            runAsUser: 4700
            runAsGroup: 4700
            fsGroup: 4700
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: kubectl
              command: [sh, /script/backup.sh]
              workingDir: /backups
              env:
                - {name: KEEP, value: "72"}
                - {name: INTERVAL, value: 1h} # The longest time between two runs of the schedule.
              resources: {requests: {cpu: 100m, memory: 64Mi}, limits: {memory: 256Mi}}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: script, mountPath: /script}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: backups}}
            - {name: script, configMap: {name: backup}}
