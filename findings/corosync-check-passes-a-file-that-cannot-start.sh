#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): `corosync -t` and a reload accept quorum options with which the daemon does not start.
#
# A quorum device that is added beside `two_node` therefore goes unnoticed until the next restart.
cd "$(dirname "$0")"
. ./hosts.sh

host 1
join_hosts 1
status() { on 1 "$@" >/dev/null 2>&1 && echo 0 || echo $?; }

write_conf 2 'two_node: 1'
corosync_on 1
wait_for 60 on 1 corosync-cmapctl -g runtime.members.1.status
write_conf 2 'two_node: 1' 'device {' 'model: net' '}'
on 1 cp "$folder/corosync.conf" /etc/corosync/corosync.conf
expect 'exit status of the check' "$(status corosync -t)" 0
expect 'exit status of the reload' "$(status corosync-cfgtool -R)" 0
kill "${daemons[-1]}"
wait "${daemons[-1]}"
expect 'exit status of the next start' "$(status timeout 30 corosync -f)" 20
