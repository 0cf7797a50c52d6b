#!/usr/bin/env bash
# QEMU 7.2 (Debian 12): after a reset, the source of a migration looks like a VM that has not started yet.
#
# The source reports "postmigrate" to show that its memory now runs elsewhere. `system_reset` replaces that state with
# "prelaunch", as it does for a VM that was only paused, and `cont` then boots a second instance. `query-migrate` says
# "completed" at both ends, and even after a mere `savevm`. A fence agent can recognise a source only by its
# "total-time", which the destination lacks and a snapshot sets to zero.
cd "$(dirname "$0")"
packages=(qemu-system-x86=1:7.2+dfsg-7+deb12u18+b3 qemu-system-common=1:7.2+dfsg-7+deb12u18+b3
  qemu-system-data=1:7.2+dfsg-7+deb12u18 qemu-utils=1:7.2+dfsg-7+deb12u18+b3 seabios=1.16.2-1)
for name in $(apt-get -s --no-install-recommends install "${packages[@]}" | awk '$1 == "Inst" { print $2 }'); do
  [[ " ${packages[*]}" == *" $name="* ]] || packages+=("$name")
done
. ./hosts.sh

cat >"$folder/qmp.py" <<'PYTHON'
import json, socket, sys

path, command, *pairs = sys.argv[1:]
monitor = socket.socket(socket.AF_UNIX)
monitor.connect(path)
stream = monitor.makefile("rw")
for name, arguments in (("qmp_capabilities", {}), (command, dict(pair.split("=") for pair in pairs))):
    print(json.dumps({"execute": name, "arguments": arguments}), file=stream, flush=True)
    result = next(m["return"] for m in map(json.loads, stream) if "return" in m or "error" in m)
if "total-time" in result:
    print(result["status"], "in some time" if result["total-time"] else "in no time")
elif "status" in result:
    print(result["status"])
PYTHON
qmp() { python3 "$folder/qmp.py" "$folder/$1" "${@:2}"; }
is() { [ "$(qmp "$1" query-status)" = "$2" ]; }
start() { # start NAME [OPTION...]
  QEMU_MODULE_DIR=$LD_LIBRARY_PATH/qemu qemu-system-x86_64 -L "$folder/root/usr/share/qemu" -L "$folder/root/usr/share/seabios" \
    -m 16 -nodefaults -display none -qmp "unix:$folder/$1,server=on,wait=off" "${@:2}" &
  daemons+=($!)
  wait_for 30 qmp "$1" query-status
}
reset() { qmp "$1" system_reset && wait_for 30 is "$1" prelaunch && qmp "$1" query-status; }

start source
start destination -incoming "unix:$folder/migration"
qmp source migrate "uri=unix:$folder/migration"
wait_for 30 is destination running
wait_for 30 is source postmigrate
qmp destination stop
expect 'the source, after a reset' "$(reset source)" prelaunch
expect 'the paused destination, after a reset' "$(reset destination)" prelaunch
expect 'migration at the source' "$(qmp source query-migrate)" 'completed in some time'
expect 'migration at the destination' "$(qmp destination query-migrate)" completed
qmp source cont
qmp destination cont
expect 'both, after cont' "$(qmp source query-status) $(qmp destination query-status)" 'running running'

qemu-img create -q -f qcow2 "$folder/disk" 1M
start unmigrated -drive "file=$folder/disk"
qmp unmigrated human-monitor-command 'command-line=savevm snapshot'
expect 'migration after a snapshot' "$(qmp unmigrated query-migrate)" 'completed in no time'
