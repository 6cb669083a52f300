# A component for trials: all voters may share one small node.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: StatefulSet, name: quorumd}
    patch: |
      - {op: remove, path: /spec/template/spec/affinity}
      - op: replace
        path: /spec/template/spec/containers/0/resources/requests
        value: {cpu: 250m, memory: 128Mi}
