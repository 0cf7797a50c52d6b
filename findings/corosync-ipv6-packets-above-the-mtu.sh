#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12), transport udpu: with IPv6 addresses every full packet is larger than the MTU.
#
# corosync.conf(5) describes netmtu (default 1500) as the network MTU, but packets are sized for a 20-byte IPv4 header
# rather than a 40-byte IPv6 header. With an MTU of 1500, the kernel splits each full packet into two fragments, which
# some networks drop. The same load over IPv4 causes no fragmentation.
cd "$(dirname "$0")"
. ./hosts.sh

cat >"$folder/send.py" <<'PYTHON'
"""Join a group and send ten messages of 100,000 bytes with Debian's libcpg."""
import ctypes, time
cpg = ctypes.CDLL("libcpg.so.4")
class Name(ctypes.Structure):
    _fields_ = [("length", ctypes.c_uint32), ("value", ctypes.c_char * 128)]
class Iovec(ctypes.Structure):
    _fields_ = [("base", ctypes.c_char_p), ("length", ctypes.c_size_t)]
handle, callbacks = ctypes.c_uint64(), (ctypes.c_void_p * 2)()
assert cpg.cpg_initialize(ctypes.byref(handle), callbacks) == 1
assert cpg.cpg_join(handle, ctypes.byref(Name(1, b"g"))) == 1
payload = Iovec(b"x" * 100_000, 100_000)
for _ in range(10):
    while (answer := cpg.cpg_mcast_joined(handle, 2, ctypes.byref(payload), 1)) == 6:  # CS_ERR_TRY_AGAIN
        time.sleep(0.01)
    assert answer == 1
time.sleep(1)
PYTHON

host 1
host 2
join_hosts 2
fragments() { # fragments COUNTER NETWORK: report the fragmentation on host 2 while it sends 1 MB
  printf 'totem {\n version: 2\n cluster_name: finding\n transport: udpu\n ip_version: %s\n}\nnodelist {\n' "$3" >"$folder/corosync.conf"
  for n in 1 2; do printf ' node {\n  ring0_addr: %s%s\n  nodeid: %s\n }\n' "$2" $n $n; done >>"$folder/corosync.conf"
  printf '}\nquorum {\n provider: corosync_votequorum\n}\nsystem {\n sched_rr: no\n}\n' >>"$folder/corosync.conf"
  for n in 1 2; do corosync_on $n; done
  wait_for 60 on 2 sh -c "corosync-quorumtool -s | grep -q 'Total votes: *2'"
  on 2 timeout 60 python3 "$folder/send.py"
  on 2 nstat -asz "$1" | awk -v name="$1" '$1 == name { print ($2 > 1000 ? "over 1000" : $2) }'
  for n in 1 2; do on $n corosync-cfgtool -H >/dev/null; done
  wait "${daemons[@]}" || true
}
expect 'fragments over IPv4' "$(fragments IpFragCreates 192.0.2. ipv4)" 0
expect 'fragments over IPv6' "$(fragments Ip6FragCreates 2001:db8:: ipv6)" 'over 1000'
