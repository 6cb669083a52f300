resources: [voters.yaml, shop.yaml]
images:
  - {name: quorumd, newName: quorumd, newTag: latest} # Your registry and version.
secretGenerator:
  - {name: quorumd, namespace: quorumd, files: [cluster.secret]}
  - {name: quorumd-token, namespace: shop, files: [shop.token]}
configMapGenerator:
  - {name: billing, namespace: shop, files: [leader.py]}
# Voters and agents follow their files, so a new secret or token needs no new pods.
generatorOptions: {disableNameSuffixHash: true}
