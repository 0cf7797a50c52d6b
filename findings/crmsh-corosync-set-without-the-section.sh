#!/usr/bin/env bash
# crmsh 4.4.1 (Debian 12): `crm corosync set` can set nothing and report success.
#
# According to `crm corosync help set`, the command fails if the section does not exist. Instead, it silently exits
# with status 0 and leaves the value unset, so a script that enables wait_for_all or a quorum device continues without
# it. Verify the result with `crm corosync get`.
cd "$(dirname "$0")"
. ./hosts.sh

(cd "$folder/debs" && apt-get -qq download crmsh=4.4.1-1+deb12u1 python3-{dateutil,lxml,parallax,six,yaml} libicu72 libxml2 libxslt1.1)
for deb in "$folder"/debs/{crmsh,python3-*,libicu72,libxml2,libxslt1.1}_*.deb; do dpkg -x "$deb" "$folder/root"; done
host 1
on 1 mount -t tmpfs none /var/log # crm writes a log there
on 1 mkdir /var/log/crmsh
export PYTHONPATH=$folder/root/usr/lib/python3/dist-packages HOME=$folder COROSYNC_MAIN_CONFIG_FILE=$folder/corosync.conf
printf 'totem {\n version: 2\n cluster_name: finding\n}\nnodelist {\n node {\n  ring0_addr: 192.0.2.1\n  nodeid: 1\n }\n}\n' \
  >"$folder/corosync.conf"
outcome() { # outcome KEY VALUE: print the exit status of `set` and the resulting value
  local status=0
  on 1 crm corosync set "$@" || status=$? # in both cases, crm warns if Pacemaker is missing
  echo "status $status, value $(sed -n "s/^[[:space:]]*${1##*.}: *//p" "$folder/corosync.conf")"
}
expect 'totem.token 5000' "$(outcome totem.token 5000)" 'status 0, value 5000'
expect 'quorum.wait_for_all 1' "$(outcome quorum.wait_for_all 1)" 'status 0, value '
