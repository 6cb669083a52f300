# Voters dial only each other and DNS. Other namespaces reach one port, if they have its label.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: voters, namespace: quorumd}
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
  ingress:
    - from: [{podSelector: {matchLabels: {app: quorumd}}}]
      ports: [{port: 7400}]
    - from: [{namespaceSelector: {matchLabels: {quorumd/metrics: "true"}}}]
      ports: [{port: 7402}]
    - from: [{namespaceSelector: {matchLabels: {quorumd/agents: "true"}}}]
      ports: [{port: 7403}]
  egress:
    - to: [{podSelector: {matchLabels: {app: quorumd}}}]
      ports: [{port: 7400}]
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
---
# The backup job dials the API server, which no portable rule can name.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: backup, namespace: quorumd-backup}
spec: {podSelector: {}, policyTypes: [Ingress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: drill, namespace: quorumd-backup}
spec: {podSelector: {matchLabels: {app: drill}}, policyTypes: [Egress]}
