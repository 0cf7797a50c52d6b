#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): a leftover `two_node: 1` causes split brain in a three-node cluster.
#
# According to votequorum(5), two_node is disabled automatically when more than two nodes join. This only holds while
# all three are connected. After a partition, each node is quorate by itself with one vote out of three.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2 3; do host $n; done
join_hosts 3
write_conf 3 'two_node: 1'
for n in 1 2 3; do corosync_on $n; done

field() { on "$1" corosync-quorumtool -s 2>/dev/null | sed -n "s/^$2: *//p"; }
has_votes() { [ "$(field "$1" 'Total votes')" = "$2" ]; }
for n in 1 2 3; do wait_for 60 has_votes $n 3; done
expect 'together: quorum' "$(field 1 Quorum | cut -d' ' -f1)" 2
for n in 2 3; do on 1 ip link set "to$n" down; done
for n in 1 2 3; do
  wait_for 60 has_votes $n 1
  expect "parted: node $n, with 1 vote of 3, quorate" "$(field $n Quorate)" Yes
done
