#!/usr/bin/env bash
# fence_virtd 4.12.1 (Debian 12): if the configured interface does not exist, requests are served on another one.
#
# Debian's default file names virbr0. On a host without that bridge, the daemon joins the multicast group on the
# interface that the routing table selects, so such a set-up works although its configuration is wrong.
cd "$(dirname "$0")"
packages=(fence-virtd=4.12.1-1 fence-virt=4.12.1-1 libvirt0=9.0.0-4+deb12u2)
. ./hosts.sh

host 1
host 2
join_hosts 2
on 1 ip route add default dev bridge
head -c 4096 /dev/urandom >"$folder/key"
cat >"$folder/fence_virt.conf" <<CONF
fence_virtd { listener = "multicast"; backend = "libvirt"; module_path = "$LD_LIBRARY_PATH/fence-virt"; }
listeners { multicast { key_file = "$folder/key"; interface = "virbr0"; } }
backends { libvirt { uri = "test:///default"; } }
CONF
enter 1 fence_virtd -F -f "$folder/fence_virt.conf" -p "$folder/pid" >"$folder/log" 2>&1 &
daemons+=($!)
expect 'interfaces named virbr0' "$(on 1 ip -brief link | grep -c virbr0 || true)" '0'
expect 'a request through another bridge' "$(on 2 fence_xvm -k "$folder/key" -o status -n test)" 'Status: ON'
