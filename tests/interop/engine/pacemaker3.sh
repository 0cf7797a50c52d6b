#!/bin/bash
# Runs Pacemaker on unisonod in three namespaces, with fencing and one dummy resource.
#
# The script kills and suspends daemons, and checks that each recovery step meets its timeout. The
# resource must run on exactly one node, or on none without quorum. Requires Debian's pacemaker.
#
#     tests/interop/engine/pacemaker3.sh [ROUNDS]        run as root; takes five minutes; exits 0 on success
#
# Environment:
#   TRANSPORT   ust, knet or udpu
#   KINDS       the daemon of each node; with ucu, node 2 runs Corosync
#   CONF        a corosync.conf to use, for node1 to node3 at 10.79.0.1 to 10.79.0.3
#   KEEP=1      keep the temporary files
#   UIDGID=1    grant the haclient group access in a uidgid file, not at Pacemaker's request
set -u
if ! command -v pacemakerd crm_mon >/dev/null; then
  echo "Pacemaker is not installed"
  exit 2
fi
rounds=${1:-3}
transport=${TRANSPORT:-ust}
kinds=${KINDS:-uuu}
daemon="$(cd "$(dirname "$0")/../../.." && pwd)/.venv/bin/unisonod"
folder=$(mktemp -d /var/tmp/pacemaker3.XXXXXX)
net=pacemaker3-$$
mkdir -p "$folder/sbin" "$folder/fence"
exec 2>>"$folder/noise"

case $transport in
  ust) crypto= ;;
  knet) crypto=$'  crypto_cipher: aes256\n  crypto_hash: sha256' ;;
  *) crypto=$'  crypto_cipher: none\n  crypto_hash: none' ;;
esac
head -c 256 /dev/urandom >"$folder/authkey"
cat >"$folder/corosync.conf" <<END
totem {
  version: 2
  cluster_name: trio
  transport: $transport
$crypto
  token: 1000
  token_coefficient: 0
}
nodelist {
$(for i in 1 2 3; do
  printf '  node {\n    name: node%d\n    nodeid: %d\n    ring0_addr: 10.79.0.%d\n  }\n' $i $i $i
done)
}
quorum {
  provider: corosync_votequorum
}
logging {
  to_stderr: yes
  to_syslog: no
}
system {
  sched_rr: no
}
END
[ -z "${CONF:-}" ] || cp "$CONF" "$folder/corosync.conf"

# A fence agent that asks the hypervisor loop below to power-cycle a host.
cat >"$folder/sbin/fence_lab" <<END
#!/bin/sh
while read -r line; do
  case \$line in
    action=*) action=\${line#*=} ;;
    port=*) port=\${line#*=} ;;
    nodename=*) name=\${line#*=} ;;
  esac
done
case \$action in
  metadata) cat <<XML
<?xml version="1.0"?><resource-agent name="fence_lab" shortdesc="lab"><longdesc>lab</longdesc>
<parameters><parameter name="action" required="1"><content type="string"/></parameter>
<parameter name="port"><content type="string"/></parameter></parameters>
<actions><action name="on"/><action name="off"/><action name="reboot"/><action name="status"/>
<action name="monitor"/><action name="list"/><action name="metadata"/></actions></resource-agent>
XML
    ;;
  list) printf 'node1,\nnode2,\nnode3,\n' ;;
  off | reboot)
    asked=$folder/fence/\${port:-\$name}.ask
    : >\$asked
    for _ in \$(seq 200); do [ -e \$asked ] || exit 0; sleep 0.1; done
    exit 1
    ;;
esac
exit 0
END
chmod +x "$folder/sbin/fence_lab"

# A host's boot script. The host's disk persists across reboots.
cat >"$folder/host.sh" <<END
set -e
i=\$1
for d in /run /dev/shm; do mount -t tmpfs -o mode=755 lab \$d; done
chmod 1777 /dev/shm
for d in /etc/corosync /var/lib/corosync /var/lib/pacemaker /var/log; do
  mkdir -p $folder/disk\$i\$d
  mount --bind $folder/disk\$i\$d \$d
done
mount -t overlay overlay -o lowerdir=$folder/sbin:/usr/sbin /usr/sbin
mkdir -p /run/crm /run/lock /run/resource-agents /var/log/pacemaker /var/log/corosync /etc/corosync/uidgid.d
for d in blackbox cib cores pengine; do mkdir -p /var/lib/pacemaker/\$d; done
chown -R hacluster:haclient /var/lib/pacemaker /var/log/pacemaker /run/crm
cp $folder/corosync.conf /etc/corosync/
install -m 400 $folder/authkey /etc/corosync/authkey
[ -z "${UIDGID:-}" ] || printf 'uidgid {\n  gid: haclient\n}\n' >/etc/corosync/uidgid.d/pacemaker
hostname node\$i
printf '127.0.0.1 localhost\n10.79.0.1 node1\n10.79.0.2 node2\n10.79.0.3 node3\n' >/run/hosts
mount --bind /run/hosts /etc/hosts
ip link set lo up
touch $folder/up\$i
exec sleep 3000
END

on() { # HOST COMMAND...
  local i=$1
  shift
  nsenter -t "$(cat "$folder/pid$i")" -n -m -u -p -- "$@"
}
boot() { # HOST: namespaces, network, ring daemon, Pacemaker
  local ring=$daemon
  [ "${kinds:$1-1:1}" = u ] || ring=corosync
  rm -f "$folder/up$1"
  (
    cd / || exit
    exec setsid unshare --net --mount --uts --pid --fork --kill-child --mount-proc \
      --propagation private -- sh "$folder/host.sh" "$1" </dev/null >>"$folder/noise" 2>&1
  ) &
  local outer=$!
  while [ ! -e "$folder/up$1" ]; do sleep 0.05; done
  pgrep -P $outer >"$folder/pid$1"
  ip -n "$net" link add "port$1" type veth peer name eth0 netns "$(cat "$folder/pid$1")"
  ip -n "$net" link set "port$1" master br0 up
  on "$1" ip link set eth0 up
  on "$1" ip addr add "10.79.0.$1/24" dev eth0
  on "$1" sh -c "cd /; setsid $ring -f >>/var/log/ring.log 2>&1 </dev/null & echo \$! >/run/ring.pid"
  on "$1" sh -c 'cd /; setsid pacemakerd -f >/var/log/pcmk.log 2>&1 </dev/null & echo $! >/run/pcmk.pid'
}
switch_off() { # HOST
  [ -e "$folder/pid$1" ] || return 0
  kill -9 "$(cat "$folder/pid$1")"
  rm "$folder/pid$1" # the pid may be reused before the host boots again
  while ip -n "$net" link show "port$1" >/dev/null 2>&1; do sleep 0.05; done
}
hypervisor() { # executes requests from fence_lab
  while sleep 0.1; do
    for asked in "$folder"/fence/*.ask; do
      [ -e "$asked" ] || continue
      local i=${asked%.ask}
      i=${i##*/node}
      switch_off "$i"
      log "  fenced node$i"
      rm "$asked"
      while [ -e "$folder/stay_off" ]; do sleep 0.1; done
      boot "$i"
    done
  done
}
fenced() { # HOST: start unisono-fenced in cluster mode with a simulated VM
  cat >"$folder/fence$1.conf" <<END
fence_virtd { listener = "tcp"; backend = "null"; state_dir = "$folder/disk$1/fenced"; }
listeners { tcp { key_file = "$folder/agent.key"; address = "10.79.0.$1"; } }
backends { null { machines = "vm$1"; } }
cluster { key_file = "$folder/authkey"; confirmation_seconds = "60"; } # this backend has no hook
END
  [ -e "$folder/agent.key" ] || head -c 4096 /dev/urandom >"$folder/agent.key"
  chmod 600 "$folder/fence$1.conf" "$folder/authkey" "$folder/agent.key"
  on "$1" sh -c "cd /; setsid ${daemon%d}-fenced -F -f $folder/fence$1.conf >/var/log/fenced.log 2>&1 </dev/null &"
}
fence() { # HOST ACTION MACHINE: send a request to the host's unisono-fenced
  on "$1" "${daemon%d}" fence "$2" "$3" --ipaddr "10.79.0.$1" --key-file "$folder/agent.key" --timeout 40
}
signal() { on "$2" sh -c "kill -$1 \$(cat /run/ring.pid)"; } # SIGNAL HOST: signal the ring daemon

log() { echo "$(date +%T.%1N) $*"; }
within() { # SECONDS WHAT COMMAND...: repeat the command until it succeeds
  local seconds=$1 what=$2 begin
  begin=$(date +%s%N)
  shift 2
  while ! "$@"; do
    if [ $(($(date +%s%N) - begin)) -gt "${seconds}000000000" ]; then
      log "FAIL: timed out after $seconds s waiting for: $what"
      on 1 crm_mon -1 -r
      tail -n 4 "$folder"/disk?/var/log/{ring.log,pacemaker/pacemaker.log,fenced.log}
      exit 1
    fi
    sleep 0.2
  done
  log "  $what after $((($(date +%s%N) - begin) / 1000000)) ms"
}
monitor() { on "$1" timeout 10 crm_mon -1 2>/dev/null; }
all_online() { monitor "$1" | grep -q 'Online: \[ node1 node2 node3 \]'; }
where() { # HOST: print the node that runs dummy, according to this host
  on "$1" timeout 10 crm_resource -r dummy -W 2>/dev/null |
    sed -n 's/.*running on: node\([123]\).*/\1/p' | tr -d '\n'
}
runs() { case $(where "$1") in 1 | 2 | 3) ;; *) false ;; esac }
has_moved() { runs "$1" && [ "$(where "$1")" != "$2" ]; }
is_stopped() { [ -z "$(where "$1")" ]; }
has_no_quorum() { monitor "$1" | grep -q 'WITHOUT quorum'; }
has_exited() { ! on "$1" pgrep -r S,R,D '^pacemaker' >/dev/null; }

finish() {
  [ -z "${loop:-}" ] || kill "$loop"
  for i in 1 2 3; do [ ! -e "$folder/pid$i" ] || kill -9 "$(cat "$folder/pid$i")"; done
  sleep 0.5
  ip netns del "$net"
  if [ -n "${KEEP:-}" ]; then echo "kept $folder"; else rm -rf "$folder"; fi
}
trap finish EXIT
ip netns add "$net"
ip -n "$net" link add br0 type bridge
ip -n "$net" link set br0 up
for i in 1 2 3; do boot $i; done
hypervisor &
loop=$!

within 90 "three nodes online" all_online 1
on 1 cibadmin -C -o resources -X '<primitive id="fence" class="stonith" type="fence_lab">
  <meta_attributes id="fence-meta"><nvpair id="fence-cuts" name="cuts_power" value="true"/></meta_attributes></primitive>'
on 1 cibadmin -C -o resources -X '<primitive id="dummy" class="ocf" provider="pacemaker" type="Dummy">
  <operations><op id="dummy-m" name="monitor" interval="5s"/></operations></primitive>'
on 1 crm_attribute -t crm_config -n stonith-enabled -v true
within 30 "dummy runs" runs 1

for round in $(seq "$rounds"); do
  victim=$(where 1)
  other=$((victim % 3 + 1))
  log "round $round: SIGKILL to the ring daemon of node$victim, where dummy runs"
  signal KILL "$victim"
  within 40 "dummy runs elsewhere" has_moved $other "$victim"
  within 90 "node$victim is back" all_online $other
  within 90 "node$victim sees all nodes online" all_online "$victim"
  on $other timeout 60 crm_resource --wait
  within 10 "dummy runs on exactly one node" runs $other
done

last=$(where 1)
one=$((last % 3 + 1))
two=$((one % 3 + 1))
log "quorum loss: SIGSTOP to the ring daemons of node$one and node$two; dummy runs on node$last"
for i in $one $two; do signal STOP $i; done
within 30 "node$last reports loss of quorum" has_no_quorum "$last"
within 30 "dummy is stopped there" is_stopped "$last"
for i in $one $two; do signal CONT $i; done
within 120 "all online again" all_online 1
within 60 "dummy runs again" runs 1
on 1 timeout 60 crm_resource --wait

log "VM fencing: node2 is powered off and stays off"
for i in 1 2 3; do fenced $i; done
within 30 "node1 lists the VM of node2" fence 1 status vm2
sleep 10 # let the hosts load the existing fencing history
touch "$folder/stay_off"
switch_off 2
within 60 "node1 reports vm2 as off once Pacemaker has fenced node2" fence 1 off vm2
on 1 stonith_admin --history node2 | sed -n 's/^/    /;1p'
rm "$folder/stay_off"
within 90 "all online again" all_online 1
on 1 timeout 60 crm_resource --wait # a node that exits with replies pending would block the others

log "clean stop"
for i in 1 2 3; do on $i sh -c 'kill -TERM $(cat /run/pcmk.pid)'; done
for i in 1 2 3; do within 60 "Pacemaker of node$i has exited" has_exited $i; done
for i in 1 2 3; do on $i grep -hP '\t(error|crit):' /var/log/pacemaker/pacemaker.log; done |
  sed 's/^[^(]*\[[0-9]*\] *//; s/[0-9]\{2,\}/N/g' | sort | uniq -c | sort -rn | head -12
log PASS
