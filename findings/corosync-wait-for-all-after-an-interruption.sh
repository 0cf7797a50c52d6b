#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): with `wait_for_all: 1`, a majority does not regain quorum after a brief partition.
#
# According to votequorum(5), all nodes must be present for the first quorum. With one of three nodes down, the other
# two correctly keep running. After a brief partition between them, neither is quorate, although both see two of three
# votes and neither was restarted. All services stop until the third node returns. To recover, make sure that the
# third node is off, then run `corosync-cmapctl -s quorum.cancel_wait_for_all u8 1` on one of the others.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2 3; do host $n; done
join_hosts 3
write_conf 3 'wait_for_all: 1'
for n in 1 2 3; do corosync_on $n; done

field() { on "$1" corosync-quorumtool -s 2>/dev/null | sed -n "s/^$2: *//p"; }
both_see() { # both_see COUNT: check that nodes 1 and 2 are in a ring of COUNT members
  [ "$(field 1 Nodes) $(field 2 Nodes)" = "$1 $1" ]
}
quorate() { echo "$(field 1 Quorate) $(field 2 Quorate)"; }
wait_for 60 both_see 3
expect 'all three: 1 and 2 are quorate' "$(quorate)" 'Yes Yes'
on 3 corosync-cfgtool -H >/dev/null
wait_for 60 both_see 2
expect 'node 3 is down' "$(quorate)" 'Yes Yes'
on 1 ip link set to2 down
wait_for 60 both_see 1
on 1 ip link set to2 up
wait_for 60 both_see 2
sleep 5 # rule out a transient state
expect 'after an interruption between 1 and 2' "$(quorate)" 'No No'
expect 'their votes, and the quorum' "$(field 1 'Total votes') of $(field 1 Quorum)" '2 of 2 Activity blocked'
on 1 corosync-cmapctl -s quorum.cancel_wait_for_all u8 1
released() { [ "$(quorate)" = 'Yes Yes' ]; }
wait_for 20 released
expect 'after cancel_wait_for_all on node 1' "$(quorate)" 'Yes Yes'
