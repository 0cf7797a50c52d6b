# Helpers sourced by the scripts in this directory. Unpacks Debian's Corosync, or the packages in the `packages`
# array, into a temporary directory, and simulates hosts with network namespaces. Requires root on Debian 12.
# Everything is removed on exit.
set -euo pipefail
export LC_ALL=C.UTF-8
[ -v packages ] || packages=(corosync=3.1.7-1+deb12u2 libcfg7=3.1.7-1+deb12u2 libcmap4=3.1.7-1+deb12u2 libcpg4=3.1.7-1+deb12u2
  libcorosync-common4=3.1.7-1+deb12u2 libquorum5=3.1.7-1+deb12u2 libvotequorum8=3.1.7-1+deb12u2
  libqb100=2.0.6-2 libknet1=1.25-1 libnozzle1=1.25-1 libstatgrab10=0.92.1-1.1)
folder=$(mktemp -d)
chmod 755 "$folder"
keepers=()
daemons=()
made=() # mount points that this script had to create
cleanup() {
  for pid in "${daemons[@]}"; do kill -KILL "$pid" 2>/dev/null || true; done
  for pid in "${keepers[@]}"; do # also kill any processes that the daemons started on each host
    for other in /proc/[0-9]*; do
      [ ! "$other/ns/net" -ef "/proc/$pid/ns/net" ] || [ "$other" = "/proc/$pid" ] || kill -KILL "${other#/proc/}" 2>/dev/null || true
    done
    kill -KILL -- "-$pid" 2>/dev/null || true
  done
  wait 2>/dev/null || true
  rm -rf "$folder"
  [ "${#made[@]}" -eq 0 ] || rmdir "${made[@]}" 2>/dev/null || true
}
trap cleanup EXIT
for place in /etc/corosync /var/lib/corosync; do
  [ -d "$place" ] || { mkdir "$place" && made+=("$place"); }
done

mkdir "$folder/debs" "$folder/root"
chmod 777 "$folder/debs"
(cd "$folder/debs" && apt-get -qq download "${packages[@]}")
for deb in "$folder"/debs/*.deb; do dpkg -x "$deb" "$folder/root"; done
export LD_LIBRARY_PATH=$folder/root/usr/lib/$(uname -m)-linux-gnu
export PATH=$folder/root/usr/sbin:$folder/root/usr/bin:$PATH

host() { # host NUMBER: a network namespace with its own /run, /dev/shm, /etc/corosync and /var/lib/corosync
  local ready=$folder/ready$1
  setsid unshare --net --mount --uts --propagation private sh -c "
    for d in /run /dev/shm /etc/corosync /var/lib/corosync; do mount -t tmpfs none \$d; done
    hostname host$1; ip link set lo up; touch $ready; exec sleep 600" &
  keepers[$1]=$!
  until [ -e "$ready" ]; do sleep 0.05; done
}
enter() { # enter NUMBER COMMAND...: replace this shell with a command on that host
  local pid=${keepers[$1]}
  shift
  exec nsenter -t "$pid" --net --mount --uts -- "$@"
}
on() { (enter "$@"); }
join_hosts() { # join_hosts COUNT: every host gets 192.0.2.N and 2001:db8::N on one bridge in host 1
  on 1 ip link add bridge type bridge mcast_snooping 0
  on 1 ip link set bridge up
  on 1 ip addr add 192.0.2.1/24 dev bridge
  on 1 ip addr add 2001:db8::1/64 dev bridge nodad
  for n in $(seq 2 "$1"); do
    on 1 ip link add "to$n" type veth peer name eth0 netns "${keepers[$n]}"
    on 1 ip link set "to$n" master bridge up
    on "$n" ip link set eth0 up
    on "$n" ip addr add "192.0.2.$n/24" dev eth0
    on "$n" ip addr add "2001:db8::$n/64" dev eth0 nodad
  done
}
write_conf() { # write_conf COUNT [LINE...]: configure COUNT udpu hosts, adding each LINE to the quorum section
  local count=$1 n
  shift
  {
    printf 'totem {\n version: 2\n cluster_name: finding\n transport: udpu\n}\nnodelist {\n'
    for n in $(seq "$count"); do
      printf ' node {\n  ring0_addr: 192.0.2.%s\n  nodeid: %s\n  name: host%s\n }\n' "$n" "$n" "$n"
    done
    printf '}\nquorum {\n provider: corosync_votequorum\n'
    printf ' %s\n' "$@"
    printf '}\nsystem {\n sched_rr: no\n}\n'
  } >"$folder/corosync.conf"
}
corosync_on() { # corosync_on NUMBER: with $folder/corosync.conf
  on "$1" cp "$folder/corosync.conf" /etc/corosync/corosync.conf
  enter "$1" corosync -f >"$folder/log$1" 2>&1 & # exec, so that cleanup kills corosync and not a subshell
  daemons+=($!)
}
wait_for() { # wait_for SECONDS COMMAND...
  local end=$((SECONDS + $1))
  shift
  until "$@" >/dev/null 2>&1; do
    [ "$SECONDS" -lt "$end" ] || { echo "no answer in time: $*" >&2; return 1; }
    sleep 0.3
  done
}
expect() { # expect WHAT SEEN KNOWN
  printf '%s: %s\n' "$1" "$2"
  [ "$2" = "$3" ] || { printf 'changed: expected %s\n' "$3" >&2; exit 1; }
}
