#!/usr/bin/env bash
# Pacemaker 2.1.5 (Debian 12): pacemakerd exits with status 0 although a resource has failed to stop.
#
# If the stop action fails and the node is not fenced, Pacemaker waits for `shutdown-escalation` and then exits as if
# all were well. The default of 20 minutes is below the stop timeout of pacemaker.service, so systemd reports success
# too. Before stopping sbd, put the node into standby and check its resources while Pacemaker is still running.
cd "$(dirname "$0")"
. ./pacemaker.sh

mkdir -p "$folder/root/usr/lib/ocf/resource.d/finding"
cat >"$folder/root/usr/lib/ocf/resource.d/finding/Stuck" <<'SH'
#!/bin/sh
case $1 in
  meta-data) echo '<resource-agent name="Stuck"><version>1.0</version><parameters/><actions/></resource-agent>' ;;
  start) touch /run/stuck ;;
  monitor) [ -e /run/stuck ] || exit 7 ;;
  stop) exit 1 ;;
esac
SH
chmod +x "$folder/root/usr/lib/ocf/resource.d/finding/Stuck"
start_pacemaker
wait_for 60 on 1 crm_attribute --name stonith-enabled --update false
on 1 crm_attribute --name shutdown-escalation --update 5s
on 1 cibadmin --create --scope resources --xml-text '<primitive id="stuck" class="ocf" provider="finding" type="Stuck"/>'
wait_for 60 on 1 test -e /run/stuck
on 1 crm_resource --wait

status=0
kill -TERM "${daemons[-1]}"
wait "${daemons[-1]}" || status=$?
unset 'daemons[-1]'
expect 'exit status of pacemakerd' "$status" 0
expect 'the resource' "$(on 1 test -e /run/stuck && echo running || echo stopped)" running
