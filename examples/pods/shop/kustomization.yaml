namespace: shop
resources: [namespace.yaml, billing.yaml, storefront.yaml]
patches:
  - {path: agent.yaml, target: {kind: Deployment, labelSelector: quorumd/agent=true}}
images:
  - {name: quorumd, newName: registry.example.com/quorumd, newTag: 0.9.0}
configMapGenerator:
  - {name: billing, files: [leader.py]}
  - {name: storefront, files: [storefront.py]}
