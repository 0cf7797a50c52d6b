#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): with `allow_downscale`, a clean stop lowers the expected votes below the configured value.
#
# According to votequorum(5), they never fall below it. Only the quorum keeps to that, so the two figures no longer fit
# each other.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2 3; do host $n; done
join_hosts 3
field() { on 1 corosync-quorumtool -s 2>/dev/null | sed -n "s/^$1: *//p" | cut -d' ' -f1; }
has_votes() { [ "$(field 'Total votes')" = "$1" ]; }
counts() { echo "$(field 'Expected votes') expected, quorum $(field Quorum)"; }

write_conf 3 'allow_downscale: 1'
sed -i 's/^  nodeid: .*/&\n  quorum_votes: 2/' "$folder/corosync.conf"
for n in 1 2 3; do corosync_on $n; done
wait_for 60 has_votes 6
expect 'three nodes with two votes each' "$(counts)" '6 expected, quorum 4'
kill "${daemons[-1]}"
wait_for 60 has_votes 4
sleep 2
expect 'after a clean stop of one' "$(counts)" '4 expected, quorum 4'
