#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): a trailing comment in corosync.conf silently becomes part of the value.
#
# With transport udp, the multicast address is derived from the cluster name. Hosts with and without such a comment
# therefore use different multicast groups and never form a ring.
cd "$(dirname "$0")"
. ./hosts.sh

host 1
join_hosts 1
seen() { # start with this cluster name and print the resulting CMAP values
  printf 'totem {\n version: 2\n cluster_name: %s\n transport: udp\n}\nnodelist {\n node {\n' "$1" >"$folder/corosync.conf"
  printf '  ring0_addr: 192.0.2.1\n  nodeid: 1\n }\n}\nsystem {\n sched_rr: no\n}\n' >>"$folder/corosync.conf"
  corosync_on 1
  wait_for 20 on 1 corosync-cmapctl -g totem.cluster_name
  on 1 corosync-cmapctl -g totem.cluster_name
  on 1 corosync-cmapctl -g totem.interface.0.mcastaddr
  on 1 corosync-cfgtool -H >/dev/null
  wait "$!" || true
}
expect 'without a comment' "$(seen 'demo' | tr '\n' ' ')" \
  'totem.cluster_name (str) = demo totem.interface.0.mcastaddr (str) = 239.192.5.3 '
expect 'with a comment' "$(seen 'demo   # production' | tr '\n' ' ')" \
  'totem.cluster_name (str) = demo   # production totem.interface.0.mcastaddr (str) = 239.192.213.182 '
