#!/bin/sh
# OCF resource agent for workload.py. The name of the resource selects the workload.
name=${OCF_RESOURCE_INSTANCE%%:*}
pidfile=/run/workload-$name.pid

case $1 in
  start) start-stop-daemon --start --oknodo --background --make-pidfile --pidfile "$pidfile" \
    --startas /usr/local/lib/guest/workload -- "$name" ;;
  stop) start-stop-daemon --stop --oknodo --retry 120 --remove-pidfile --pidfile "$pidfile" ;;
  monitor) start-stop-daemon --status --pidfile "$pidfile" || exit 7 ;;
  meta-data) echo '<resource-agent name="workload"><version>1.1</version><parameters/><actions/></resource-agent>' ;;
  *) exit 3 ;;
esac
