#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): a node that is refused for its outdated config_version exits with status 0.
#
# The daemon logs an error and leaves the cluster, but its exit status is that of a requested shutdown. A supervisor
# that looks only at the status cannot tell the two apart.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2; do host $n; done
join_hosts 2
write_conf 2
sed -i 's/^ version: 2/&\n config_version: 2/' "$folder/corosync.conf"
corosync_on 1
wait_for 60 on 1 corosync-cmapctl -g totem.config_version

sed -i 's/config_version: 2/config_version: 1/' "$folder/corosync.conf"
status=0
on 2 timeout 90 corosync -f -c "$folder/corosync.conf" >"$folder/log2" 2>&1 || status=$?
expect 'errors about the version' "$(grep -c 'error .*Received config version (2)' "$folder/log2")" 1
expect 'exit status of host 2' "$status" 0
