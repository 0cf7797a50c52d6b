#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): with `last_man_standing: 1`, nodes of two partitions are quorate at the same time.
#
# Nodes 1, 2 and 3 are partitioned from 4 and 5, and expected votes drop to three after the window. Node 3 then moves
# to the other partition. Nodes 1 and 2 correctly stay quorate. Node 3 also stays quorate, although 4 and 5, which are
# in the same ring, are not.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2 3 4 5; do host $n; done
join_hosts 5
on 1 ip link add other type bridge mcast_snooping 0
on 1 ip link set other up
write_conf 5 'wait_for_all: 1' 'last_man_standing: 1' 'last_man_standing_window: 2000'
for n in 1 2 3 4 5; do corosync_on $n; done

field() { on "$1" corosync-quorumtool -s 2>/dev/null | sed -n "s/^$2: *//p"; }
nodes_are() { # nodes_are COUNT NODE...: check that each NODE is in a ring of COUNT members
  local count=$1
  shift
  for n in "$@"; do [ "$(field "$n" Nodes)" = "$count" ] || return 1; done
}
quorate() { for n in "$@"; do field "$n" Quorate; done | tr '\n' ' '; }
wait_for 60 nodes_are 5 1 2 3 4 5
expect 'together' "$(quorate 1 2 3 4 5)" 'Yes Yes Yes Yes Yes '
for n in 4 5; do on 1 ip link set "to$n" master other; done
wait_for 60 nodes_are 3 1 2 3
wait_for 60 nodes_are 2 4 5
expect '1, 2, 3 | 4, 5' "$(quorate 1 2 3 4 5)" 'Yes Yes Yes No No '
expects_three() { [ "$(field 1 'Expected votes')" = 3 ]; }
wait_for 30 expects_three
on 1 ip link set to3 master other
wait_for 60 nodes_are 2 1 2
wait_for 60 nodes_are 3 3 4 5
sleep 5 # longer than the window
expect '1, 2 | 3, 4, 5' "$(quorate 1 2 3 4 5)" 'Yes Yes Yes No No '
