#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12), udpu, default timers: a node that receives nothing goes on reporting quorum.
#
# A firewall on one of three nodes drops incoming UDP, including the datagrams that the node sends to itself. The other
# two form a ring without it. Long after the token and consensus timeouts, which add up to 8 s, corosync-quorumtool
# on the deaf node still shows three members and quorum. On knet, the same node reports the loss of quorum in time.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2 3; do host $n; done
join_hosts 3
write_conf 3
for n in 1 2 3; do corosync_on $n; done

state() { on "$1" corosync-quorumtool -s 2>/dev/null | sed -n 's/^\(Nodes\|Quorate\): *//p' | xargs; }
has_state() { [ "$(state "$1")" = "$2" ]; }
for n in 1 2 3; do wait_for 60 has_state $n '3 Yes'; done
on 3 nft -f - <<'RULES'
table inet deaf {
  chain input {
    type filter hook input priority 0
    meta l4proto udp drop
  }
}
RULES
wait_for 60 has_state 1 '2 Yes'
sleep 30
expect 'members and quorum on node 1' "$(state 1)" '2 Yes'
expect 'members and quorum on the deaf node' "$(state 3)" '3 Yes'
