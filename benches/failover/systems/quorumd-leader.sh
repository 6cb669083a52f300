# As quorumd.sh, but the host that fails also leads the cluster.
# shellcheck shell=bash disable=SC1091,SC2154 # Shares its variables with `cluster`.

. "$here/systems/quorumd.sh"

wanted_leader() { echo "$holder"; }
