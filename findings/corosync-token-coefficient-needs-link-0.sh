#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): a knet cluster without a link 0 does not scale its token timeout.
#
# corosync.conf(5) adds `token_coefficient` for each node beyond the second. Only the nodes of link 0 are counted, so
# a cluster that has moved to link 1 runs with the timeout of two nodes.
cd "$(dirname "$0")"
. ./hosts.sh

host 1
join_hosts 1
known=(8200 3000)
for link in 0 1; do
  write_conf 10
  sed -i "s/udpu/knet/; s/ring0_addr/ring${link}_addr/" "$folder/corosync.conf"
  corosync_on 1
  wait_for 60 on 1 corosync-cmapctl -g runtime.members.1.status
  token=$(on 1 corosync-cmapctl -g runtime.config.totem.token | sed 's/.* = //')
  expect "ten nodes on link $link; token timeout in ms" "$token" "${known[link]}"
  kill "${daemons[-1]}"
  wait "${daemons[-1]}"
done
