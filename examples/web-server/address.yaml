# /etc/quorumd/addresses/web.yaml, the same on all hosts.

address: 10.0.0.100/24
interface: eth0
