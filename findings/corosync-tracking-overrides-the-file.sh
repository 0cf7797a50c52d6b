#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): with `expected_votes_tracking`, which `allow_downscale` implies, the expected votes do not
# follow the file.
#
# `quorum.expected_votes` is ignored, and so are the votes of nodes that a reload adds: two nodes of five stay quorate.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2; do host $n; done
join_hosts 2
field() { on 1 corosync-quorumtool -s 2>/dev/null | sed -n "s/^$1: *//p"; }
has_both() { [ "$(field 'Total votes')" = 2 ]; }

write_conf 3 'expected_votes_tracking: 1' 'expected_votes: 7'
for n in 1 2; do corosync_on $n; done
wait_for 60 has_both
expect 'three nodes and expected_votes: 7; expected' "$(field 'Expected votes')" 3

write_conf 5 'expected_votes_tracking: 1'
for n in 1 2; do on $n cp "$folder/corosync.conf" /etc/corosync/corosync.conf; done
on 1 corosync-cfgtool -R >/dev/null
sleep 2
expect 'reloaded; the fifth node' "$(on 1 corosync-cmapctl -g nodelist.node.4.name | sed 's/.* = //')" host5
expect 'reloaded; expected' "$(field 'Expected votes')" 3
expect 'reloaded; two of five nodes quorate' "$(field Quorate)" Yes
