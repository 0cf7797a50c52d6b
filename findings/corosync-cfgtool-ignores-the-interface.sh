#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): `corosync-cfgtool -i LINK -s` shows all links.
#
# According to corosync-cfgtool(8), -i restricts -s to one link. The option is accepted but ignored, even if the link
# does not exist.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2; do host $n; done
join_hosts 2
{
  printf 'totem {\n version: 2\n cluster_name: finding\n transport: knet\n}\nnodelist {\n'
  for n in 1 2; do
    printf ' node {\n  ring0_addr: 192.0.2.%s\n  ring1_addr: 2001:db8::%s\n  nodeid: %s\n  name: host%s\n }\n' $n $n $n $n
  done
  printf '}\nquorum {\n provider: corosync_votequorum\n}\nsystem {\n sched_rr: no\n}\n'
} >"$folder/corosync.conf"
corosync_on 1
wait_for 20 on 1 corosync-cfgtool -s

links() { on 1 corosync-cfgtool "$@" -s | grep -c '^LINK ID'; }
expect 'links of -s' "$(links)" 2
for link in 1 7; do expect "links of -i $link -s" "$(links -i $link)" 2; done
