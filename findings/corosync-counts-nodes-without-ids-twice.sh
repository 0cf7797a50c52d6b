#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): a node that has only a ring0_addr counts twice when the token timeout is scaled.
#
# The timeout should be token + (nodes - 2) * token_coefficient, which is 3650 ms for three nodes. It is that with node IDs,
# but without them it is the value for six nodes.
cd "$(dirname "$0")"
. ./hosts.sh

host 1
join_hosts 1
token() { # start with node IDs if $1 is yes, and print the token timeout in force
  {
    printf 'totem {\n version: 2\n transport: udpu\n}\nsystem {\n sched_rr: no\n}\nnodelist {\n'
    for n in 1 2 3; do
      printf ' node {\n  ring0_addr: 192.0.2.%s\n' $n
      [ "$1" = no ] || printf '  nodeid: %s\n' $n
      printf ' }\n'
    done
    printf '}\n'
  } >"$folder/corosync.conf"
  corosync_on 1
  wait_for 20 on 1 corosync-cmapctl -g totem.version
  on 1 corosync-cmapctl -g runtime.config.totem.token
  on 1 corosync-cfgtool -H >/dev/null
  wait "$!" || true
}
expect 'with node IDs' "$(token yes)" 'runtime.config.totem.token (u32) = 3650'
expect 'without node IDs' "$(token no)" 'runtime.config.totem.token (u32) = 5600'
