#!/usr/bin/env bash
# fence_virtd 4.12.1 (Debian 12): a repeated section replaces the earlier one instead of being merged with it.
#
# fence_virt.conf(5) describes the file as a tree with siblings. Appending a second section, as other formats allow,
# silently discards all settings in the first one. Here that is the backend, but it could also be the groups or the
# port.
cd "$(dirname "$0")"
packages=(fence-virtd=4.12.1-1)
. ./hosts.sh

printf 'key' >"$folder/key"
chmod 600 "$folder/key"
outcome() { # print the daemon's response to a configuration; it exits before it needs a hypervisor
  printf '%s\n' "$1" >"$folder/fence_virt.conf"
  chmod 600 "$folder/fence_virt.conf"
  fence_virtd -F -f "$folder/fence_virt.conf" -p "$folder/pid" 2>&1 | grep -o 'Failed to determine.*\|Could not find.*' || true
}
listeners="listeners { none { key_file = \"$folder/key\"; } }"
expect 'one section' \
  "$(outcome "fence_virtd { backend = \"none\"; listener = \"none\"; debug = \"1\"; } $listeners")" \
  'Could not find listener "none"'
expect 'the same in two sections' \
  "$(outcome "fence_virtd { backend = \"none\"; listener = \"none\"; } fence_virtd { debug = \"1\"; } $listeners")" \
  'Failed to determine backend.'
