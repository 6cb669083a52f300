# /etc/quorumd/files.yaml of each proxy. For HAProxy, write haproxy in place of each nginx.

files_directories: [/etc/shared-certbot]
files:
  # Chain and key are one value and one file, so that nobody sees half a pair.
  certificate:
    path: /etc/shared-certbot/site.pem
    key: certbot/pem
    mode: "0600"
    check: [/usr/local/bin/check-pair, "{}"]
    reload: [/usr/bin/systemctl, try-reload-or-restart, nginx.service]
  challenge:
    path: /etc/shared-certbot/challenge
    template: nginx-challenge.j2
    keys: [certbot/thumbprint]
    reload: [/usr/bin/systemctl, try-reload-or-restart, nginx.service]
