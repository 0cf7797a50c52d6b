#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): after a reload, CMAP shows a new `mcastport` although the daemon keeps the old one.
#
# A reload keeps other keys that need a restart, such as `netmtu`, out of CMAP. The port of an existing link needs a
# restart too, but its new value is published and the command reports success.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2; do host $n; done
join_hosts 2
{
  printf 'totem {\n version: 2\n cluster_name: finding\n transport: knet\n netmtu: 1300\n'
  printf ' interface {\n  linknumber: 0\n  mcastport: 5405\n }\n}\nnodelist {\n'
  for n in 1 2; do printf ' node {\n  ring0_addr: 192.0.2.%s\n  nodeid: %s\n  name: host%s\n }\n' $n $n $n; done
  printf '}\nquorum {\n provider: corosync_votequorum\n}\nsystem {\n sched_rr: no\n}\n'
} >"$folder/corosync.conf"
corosync_on 1
wait_for 20 on 1 corosync-cfgtool -s

key() { on 1 corosync-cmapctl "$1" | sed -n 's/.* = //p'; }
sockets() { on 1 ss -Huln "sport = :$1" | wc -l; }
on 1 sed -i 's/5405/7000/; s/1300/1400/' /etc/corosync/corosync.conf
wait_for 20 on 1 corosync-cfgtool -R
expect 'mcastport in CMAP' "$(key totem.interface.0.mcastport)" 7000
expect 'is the new netmtu in CMAP' "$(key totem.netmtu | grep -c 1400 || true)" 0
expect 'sockets on the old port' "$(sockets 5405)" 1
expect 'sockets on the new port' "$(sockets 7000)" 0
