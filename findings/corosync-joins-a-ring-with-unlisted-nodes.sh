#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): a node with an outdated nodelist joins a ring that contains a node it does not list.
#
# Host 2 has no entry for host 4 and drops all its packets, yet reports it as a member and counts its vote. This works
# as long as the two are not neighbours on the ring, so the outdated file can go unnoticed until another node leaves.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2 3 4; do host $n; done
join_hosts 4
write_conf 4
for n in 1 3 4; do corosync_on $n; done
field() { on "$1" corosync-quorumtool -s 2>/dev/null | sed -n "s/^$2: *//p"; }
has_votes() { [ "$(field "$1" 'Total votes')" = "$2" ]; }
wait_for 60 has_votes 1 3

write_conf 3
corosync_on 2
wait_for 60 has_votes 2 4
expect 'nodes in the nodelist of host 2' "$(on 2 corosync-cmapctl nodelist.node. | grep -c '\.nodeid')" 3
expect 'members according to host 2' "$(field 2 Nodes)" 4
