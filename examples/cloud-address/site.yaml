# /etc/quorumd/services/site.yaml, the same on all hosts.

# nginx starts first, so that it listens when the provider sends the traffic here.
units: [nginx.service, cloud-address.service]
check: {command: [curl, -fsS, -o, /dev/null, "http://127.0.0.1/"]}
