# The backups' volume, in a namespace of its own, so that it outlives the voters'. This file is not
# in kustomization.yaml, so that `kubectl delete -k .` cannot delete the backups with the cluster.
apiVersion: v1
kind: Namespace
metadata: {name: quorumd-backup, labels: {pod-security.kubernetes.io/enforce: restricted}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups, namespace: quorumd-backup}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
