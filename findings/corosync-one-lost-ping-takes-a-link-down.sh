#!/usr/bin/env bash
# Corosync 3.1.7 with libknet 1.25 (Debian 12), default timers: one lost packet takes a link of knet down.
#
# A single pong is dropped between two nodes that have been connected for a while. The next ping is sent just as the
# previous one times out, so the link is marked down and stays down for more than a second.
cd "$(dirname "$0")"
. ./hosts.sh

for n in 1 2; do host $n; done
join_hosts 2
write_conf 2
sed -i 's/transport: udpu/transport: knet/' "$folder/corosync.conf"
for n in 1 2; do corosync_on $n; done

times_down() { grep -c 'link: host: 2 link: 0 is down' "$folder/log1" || true; }
quorate() { on "$1" corosync-quorumtool -s 2>/dev/null | grep -q 'Quorate: *Yes'; }
wait_for 60 quorate 1
sleep 15 # a new link has longer timeouts
expect 'link down, before' "$(times_down)" 0
on 1 nft -f - <<'RULES'
table inet lose {
  chain input {
    type filter hook input priority 0
    udp dport 5405 @th,72,8 0x82 limit rate 1/day burst 1 packets counter drop
  }
}
RULES
sleep 10
expect 'lost packets' "$(on 1 nft list ruleset | sed -n 's/.*counter packets \([0-9]*\) .*/\1/p')" 1
expect 'link down, after' "$(times_down)" 1
