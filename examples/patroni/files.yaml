# /etc/quorumd/files.yaml of each host whose programs use the database. Keep the entry that you need.
# `main` is the `scope` of patroni.yml, here and in the templates.

files_directories: [/etc/patroni-leader]
files:
  haproxy:
    path: /etc/patroni-leader/haproxy.cfg
    template: haproxy.cfg.j2
    keys: [/service/main/leader]
    prefixes: [/service/main/members/]
    mode: "0644"
    reload: [/usr/bin/systemctl, try-reload-or-restart, haproxy.service]
    # Lets HAProxy finish one reload before the next, which systemctl does not wait for.
    min_interval: 2s
  pgbouncer:
    path: /etc/patroni-leader/pgbouncer.ini
    template: pgbouncer.ini.j2
    keys: [/service/main/leader]
    prefixes: [/service/main/members/]
    mode: "0644"
    reload: [/usr/bin/systemctl, try-reload-or-restart, pgbouncer.service]
