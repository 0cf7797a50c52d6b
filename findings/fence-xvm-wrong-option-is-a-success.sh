#!/usr/bin/env bash
# fence_xvm 4.12.1 (Debian 12): an unknown option causes exit status 0, although no request is sent.
#
# fence_virt(8) recommends command-line options for scripts. Other fence agents accept --action and --plug. A script
# that passes them to fence_xvm concludes that a running VM has been powered off.
cd "$(dirname "$0")"
packages=(fence-virt=4.12.1-1 libnss3=2:3.87.1-1+deb12u4 libnspr4=2:4.35-1)
. ./hosts.sh

host 1
join_hosts 1
sent() { on 1 awk '/^Udp: [0-9]/ { print $5 }' /proc/net/snmp; }
outcome() { # print the exit status and the number of datagrams sent
  local before status=0
  before=$(sent)
  on 1 fence_xvm "$@" >/dev/null 2>&1 || status=$?
  echo "status $status, sent $(($(sent) - before))"
}
expect '--action off --plug web1' "$(outcome --action off --plug web1)" 'status 0, sent 0'
expect '-x -o off -n web1' "$(outcome -x -o off -n web1)" 'status 0, sent 0'
expect '-o stop -n web1 (a wrong value)' "$(outcome -o stop -n web1)" 'status 1, sent 0'
