# As quorumd.sh, but the host that fails also leads the cluster.

. "$here/systems/quorumd.sh"

wanted_leader() { echo "$holder"; }
