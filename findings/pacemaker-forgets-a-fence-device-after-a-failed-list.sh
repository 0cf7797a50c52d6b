#!/usr/bin/env bash
# Pacemaker 2.1.5 (Debian 12): a fence device no longer fences after a failed `list` and a failed `monitor`.
#
# A device whose monitor fails for a few seconds is stopped and stays so, but the fencer still uses it. If the device's
# first list of targets has failed earlier, the fencer drops it instead, although both faults have passed.
# Set pcmk_host_map or pcmk_host_list, so that no list is needed, and a failure-timeout.
cd "$(dirname "$0")"
. ./pacemaker.sh

cat >"$folder/root/usr/sbin/fence_flaky" <<'SH'
#!/bin/sh
case $(cat) in
  *action=metadata*) echo '<resource-agent name="fence_flaky"><parameters/><actions><action name="reboot"/>
    <action name="list"/><action name="status"/><action name="monitor"/></actions></resource-agent>' ;;
  *action=monitor*) [ ! -e /run/failing ] ;;
  *action=list*) [ ! -e /run/no-list ] && echo node9 ;;
esac
SH
chmod +x "$folder/root/usr/sbin/fence_flaky"
device() {
  on 1 cibadmin --create --scope resources --xml-text "<primitive id='$1' class='stonith' type='fence_flaky'>$2
    <operations><op id='$1-monitor' name='monitor' interval='2s'/></operations></primitive>"
}
both() { [ "$(on 1 crm_mon -1rf | grep -c "$1")" = 2 ]; }
reboot_of() { on 1 stonith_admin --reboot "$1" --timeout 5 >/dev/null 2>&1 && echo succeeds || echo fails; }

start_pacemaker
wait_for 60 device listing ''
device static '<instance_attributes id="set"><nvpair id="hosts" name="pcmk_host_list" value="node8"/></instance_attributes>'
wait_for 60 both Started
on 1 touch /run/no-list
expect 'fencing while the list fails' "$(reboot_of node9)" fails
on 1 rm /run/no-list
expect 'fencing after that' "$(reboot_of node9)" succeeds
on 1 touch /run/failing
wait_for 60 both fail-count=1000000
wait_for 60 both Stopped
on 1 rm /run/failing
expect 'fencing with the stopped device that needs no list' "$(reboot_of node8)" succeeds
expect 'fencing with the stopped device whose list once failed' "$(reboot_of node9)" fails
