# /etc/quorumd/services/web.yaml, the same on all hosts.

addresses: [10.0.0.100/24]
interface: eth0
# Without `units`, the check runs on every host, and only a host that passes it gets the address.
check:
  command: [curl, -fsS, -o, /dev/null, "http://127.0.0.1/"]
  interval: 1s
  timeout: 1s
  failures: 3
