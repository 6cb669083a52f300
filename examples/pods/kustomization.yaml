resources: [voters.yaml, backup.yaml, drill.yaml, network.yaml]
images:
  - {name: quorumd, newName: registry.example.com/quorumd, newTag: 0.9.0}
  - {name: kubectl, newName: registry.example.com/kubectl, newTag: 1.34.0}
configMapGenerator:
  # Voters reload their file, so a new rule needs no new pods.
  - {name: quorumd, namespace: quorumd, files: [quorumd.yaml], options: {disableNameSuffixHash: true}}
  - {name: backup, namespace: quorumd-backup, files: [backup.sh]}
