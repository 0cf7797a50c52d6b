#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12), transport udpu: `corosync-cfgtool -s` shows the address of another node as the local one.
#
# The "addr" line under the local node ID shows the address of the last remote node in the configuration.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2 3; do host $n; done
join_hosts 3
write_conf 3
for n in 1 2 3; do corosync_on $n; done

has_all() { [ "$(on "$1" corosync-quorumtool -s 2>/dev/null | sed -n 's/^Total votes: *//p')" = 3 ]; }
for n in 1 2 3; do wait_for 60 has_all $n; done
shown() { on "$1" corosync-cfgtool -s | sed -n 's/^\taddr\t= //p'; }
expect 'node 1, which is 192.0.2.1' "$(shown 1)" 192.0.2.3
expect 'node 2, which is 192.0.2.2' "$(shown 2)" 192.0.2.3
expect 'node 3, which is 192.0.2.3' "$(shown 3)" 192.0.2.2
