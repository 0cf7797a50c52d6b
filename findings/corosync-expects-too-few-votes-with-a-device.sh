#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): the votes of a quorum device are not expected if the file states them.
#
# Three nodes and a device with its default of two votes expect five. If the file says `votes: 2`, the expected votes
# are those of the nodelist or, if that is more, those of the nodes seen so far plus the device's. The number of votes
# that make a quorum then depends on which nodes have been up.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2 3; do host $n; done
join_hosts 3
field() { on "$1" corosync-quorumtool -s 2>/dev/null | sed -n "s/^$2: *//p" | cut -d' ' -f1; }
has_votes() { [ "$(field 1 'Total votes')" = "$1" ]; }
counts() { echo "$(field 1 'Expected votes') expected, quorum $(field 1 Quorum)"; }

write_conf 3 'device {' 'model: net' '}'
corosync_on 1
wait_for 60 has_votes 1
expect 'default votes, one node up' "$(counts)" '5 expected, quorum 3'
kill "${daemons[-1]}"
wait "${daemons[-1]}"

write_conf 3 'device {' 'model: net' 'votes: 2' '}'
known=('' '3 expected, quorum 2' '4 expected, quorum 3' '5 expected, quorum 3')
for n in 1 2 3; do
  corosync_on $n
  wait_for 60 has_votes $n
  expect "votes: 2, $n of 3 nodes up" "$(counts)" "${known[n]}"
done
