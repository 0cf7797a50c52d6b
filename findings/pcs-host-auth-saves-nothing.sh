#!/usr/bin/env bash
# pcs 0.11.5 (Debian 12): with Debian's sample corosync.conf, `pcs host auth` reports success and saves no token.
#
# pcs takes the host for a member of the sample cluster, and sends the new list of known hosts only to that cluster's
# node, `node1`, which it cannot reach. It prints "Authorized" and exits with status 0. `pcs cluster setup` then says
# that the hosts are unknown and advises the same command, even with --force. Run `pcs cluster destroy` first.
cd "$(dirname "$0")"
mapfile -t libraries < <(apt-cache depends --recurse --important pcs |
  grep -E '^(ruby|libruby|puma|python3-|libyaml|libffi|libcurl|libxslt|libxml2)[^:]*$' | sort -u)
packages=(pcs=0.11.5-1+deb12u1 corosync=3.1.7-1+deb12u2 "${libraries[@]}")
. ./hosts.sh
unset LD_LIBRARY_PATH
PATH=/usr/sbin:/usr/bin

host 1
mkdir "$folder/upper" "$folder/work"
on 1 sh -ec "
  mount -t overlay overlay -o lowerdir=$folder/root/usr:/usr /usr
  mount -t overlay overlay -o lowerdir=$folder/root/etc:/etc,upperdir=$folder/upper,workdir=$folder/work /etc
  mount -t tmpfs none /var/lib
  mount -t tmpfs none /var/log
  mkdir /var/lib/pcsd /var/log/pcsd
  getent group haclient >/dev/null || groupadd haclient
  getent passwd hacluster >/dev/null || useradd -g haclient hacluster
  echo hacluster:tiger-lily | chpasswd"
enter 1 env RACK_ENV=production /usr/share/pcsd/pcsd >"$folder/pcsd-ruby" 2>&1 &
daemons+=($!)
enter 1 env PCSD_WORKER_COUNT=1 pcsd >"$folder/pcsd" 2>&1 &
daemons+=($!)
wait_for 60 on 1 grep -q 'Server is listening' /var/log/pcsd/pcsd.log

outcome() {
  local status=0 output
  output=$(on 1 pcs host auth host1 addr=127.0.0.1 -u hacluster -p tiger-lily 2>&1) || status=$?
  echo "$output, status $status, $(on 1 grep -qs host1 /var/lib/pcsd/known-hosts && echo saved || echo not saved)"
}
expect 'with the sample file' "$(outcome)" 'host1: Authorized, status 0, not saved'
on 1 rm /etc/corosync/corosync.conf
expect 'without it' "$(outcome)" 'host1: Authorized, status 0, saved'
