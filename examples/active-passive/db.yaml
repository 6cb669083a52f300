# /etc/quorumd/services/db.yaml, the same on all hosts that can reach the disk.

# Started in this order, and stopped in reverse.
units: [var-lib-postgresql.mount, postgresql@15-main.service]
addresses: [10.0.0.101/24]
interface: eth0
check: {command: [pg_isready]}
# Resets a host that cannot unmount the disk. Containers have no watchdog, and need `reboot`.
fence: watchdog
# Three times the TimeoutStopSec= of stop-timeout.conf.
ttl: 30s
