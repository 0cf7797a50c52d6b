#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): after a reload, knet's ping timers are derived from the previous token timeout.
#
# A second reload of the same file corrects them. Until then, a link can take longer to fail than the token.
cd "$(dirname "$0")"
. ./hosts.sh

host 1
join_hosts 1
value() { on 1 corosync-cmapctl -g "runtime.config.totem.$1" | sed 's/.* = //'; }
timers() { echo "token $(value token), ping timeout $(value interface.0.knet_ping_timeout)"; }

write_conf 2
sed -i 's/transport: udpu/token: 10000/' "$folder/corosync.conf"
corosync_on 1
wait_for 60 on 1 corosync-cmapctl -g runtime.members.1.status
expect 'at the start' "$(timers)" 'token 10000, ping timeout 5000'
on 1 sed -i 's/token: 10000/token: 2000/' /etc/corosync/corosync.conf
on 1 corosync-cfgtool -R >/dev/null
expect 'after a reload' "$(timers)" 'token 2000, ping timeout 5000'
on 1 corosync-cfgtool -R >/dev/null
expect 'after another' "$(timers)" 'token 2000, ping timeout 1000'
