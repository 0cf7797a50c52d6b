#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): reloading an unchanged file removes `totem.interface.0.bindnetaddr` from CMAP.
#
# Corosync derives the key from the node list when it starts. A reload deletes it, because it is not in the file, and
# does not derive it again.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2; do host $n; done
join_hosts 2
{
  printf 'totem {\n version: 2\n cluster_name: finding\n transport: knet\n}\nnodelist {\n'
  for n in 1 2; do printf ' node {\n  ring0_addr: 192.0.2.%s\n  nodeid: %s\n  name: host%s\n }\n' $n $n $n; done
  printf '}\nquorum {\n provider: corosync_votequorum\n}\nsystem {\n sched_rr: no\n}\n'
} >"$folder/corosync.conf"
corosync_on 1
wait_for 20 on 1 corosync-cfgtool -s

address() { on 1 corosync-cmapctl totem.interface. | sed -n 's/.*bindnetaddr.* = //p'; }
expect 'address at the start' "$(address)" 192.0.2.1
wait_for 20 on 1 corosync-cfgtool -R
expect 'address after a reload' "$(address)" ''
