#!/usr/bin/env bash
# Pacemaker 2.1.5 (Debian 12): `stonith_admin --history NODE` shows the first fencing of a node, not the last.
#
# According to stonith_admin(8), it shows the last successful operation. If the same node requested and executed
# several, it shows the oldest and labels it the last. A script that waits for a newer timestamp hangs, and one that
# ignores the timestamp mistakes an old operation for a new one. Use --verbose and pick the newest entry.
cd "$(dirname "$0")"
. ./hosts.sh

(cd "$folder/debs" && apt-get -qq download pacemaker{,-cli-utils,-common}=2.1.5-1+deb12u1 \
  lib{cib27,crmcluster29,crmcommon34,crmservice28,lrmd28,pacemaker1,pe-rules26,pe-status28,stonithd26}=2.1.5-1+deb12u1 \
  libdbus-1-3 libglib2.0-0 libicu72 libltdl7 libpils2 libxml2 libxslt1.1)
for deb in "$folder"/debs/*.deb; do dpkg -x "$deb" "$folder/root"; done
export LD_LIBRARY_PATH=$LD_LIBRARY_PATH:$folder/root/lib/$(uname -m)-linux-gnu:$folder/root/usr/lib # libdbus, libpils

cat >"$folder/root/usr/sbin/fence_nothing" <<'SH' # a fence agent that always succeeds
#!/bin/sh
grep -q action=metadata && cat <<'XML'
<?xml version="1.0"?><resource-agent name="fence_nothing"><parameters/><actions><action name="reboot"/><action name="off"/>
<action name="on"/><action name="status"/><action name="monitor"/><action name="metadata"/></actions></resource-agent>
XML
exit 0
SH
chmod +x "$folder/root/usr/sbin/fence_nothing"
host 1 # Pacemaker expects its programs, user and files at fixed paths
{ grep -v ^hacluster: /etc/passwd; echo hacluster:x:990:990::/:/bin/false; } >"$folder/passwd"
{ grep -v ^haclient: /etc/group; echo haclient:x:990:; } >"$folder/group"
on 1 sh -ec "
  mount --bind $folder/passwd /etc/passwd
  mount --bind $folder/group /etc/group
  mount -t overlay overlay -o lowerdir=$folder/root/usr:/usr /usr
  mount -t tmpfs none /var/lib
  mount -t tmpfs none /var/log
  mkdir -p /run/crm /run/lock /var/lib/corosync /var/log/pacemaker
  mkdir -p /var/lib/pacemaker/blackbox /var/lib/pacemaker/cib /var/lib/pacemaker/cores /var/lib/pacemaker/pengine
  chown -R 990:990 /run/crm /var/lib/pacemaker /var/log/pacemaker"
join_hosts 1
write_conf 1
corosync_on 1
wait_for 20 on 1 corosync-cfgtool -s
enter 1 pacemakerd -f >"$folder/pacemaker" 2>&1 &
daemons+=($!)
wait_for 30 on 1 stonith_admin --list-registered
on 1 stonith_admin --register device --agent fence_nothing --option pcmk_host_list=node9 >/dev/null
for n in 1 2 3; do
  [ "$n" = 1 ] || sleep 1.1 # timestamps have a resolution of one second
  on 1 stonith_admin --reboot node9
done
times() { on 1 stonith_admin --history node9 --output-as=xml "$@" | sed -n 's/.* completed="\([^"]*\)".*/\1/p'; }
mapfile -t all < <(times --verbose | sort)
expect 'fencings that --verbose shows' "${#all[@]}" 3
expect 'the one that is shown without it' "$(times)" "${all[0]}"
