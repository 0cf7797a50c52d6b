#!/usr/bin/env bash
# Pacemaker 2.1.5 (Debian 12): `stonith_admin --history NODE` shows the first fencing of a node, not the last.
#
# According to stonith_admin(8), it shows the last successful operation. If the same node requested and executed
# several, it shows the oldest and labels it the last. A script that waits for a newer timestamp hangs, and one that
# ignores the timestamp mistakes an old operation for a new one. Use --verbose and pick the newest entry.
cd "$(dirname "$0")"
. ./pacemaker.sh

cat >"$folder/root/usr/sbin/fence_nothing" <<'SH' # a fence agent that always succeeds
#!/bin/sh
grep -q action=metadata && cat <<'XML'
<?xml version="1.0"?><resource-agent name="fence_nothing"><parameters/><actions><action name="reboot"/><action name="off"/>
<action name="on"/><action name="status"/><action name="monitor"/><action name="metadata"/></actions></resource-agent>
XML
exit 0
SH
chmod +x "$folder/root/usr/sbin/fence_nothing"
start_pacemaker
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
