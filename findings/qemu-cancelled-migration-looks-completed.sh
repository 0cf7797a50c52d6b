#!/usr/bin/env bash
# QEMU 7.2 (Debian 12): a paused VM whose migration is cancelled during the handover reports "postmigrate".
#
# That is the run state of a source whose memory has moved elsewhere, but this process holds the only copy. A running
# VM returns to "running" after the same cancellation. A fence agent that removes every "postmigrate" process destroys
# the paused VM; only `query-migrate`, which says "cancelled", tells the two apart.
cd "$(dirname "$0")"
packages=(qemu-system-x86=1:7.2+dfsg-7+deb12u18+b3 qemu-system-common=1:7.2+dfsg-7+deb12u18+b3
  qemu-system-data=1:7.2+dfsg-7+deb12u18 qemu-utils=1:7.2+dfsg-7+deb12u18+b3 seabios=1.16.2-1)
for name in $(apt-get -s --no-install-recommends install "${packages[@]}" | awk '$1 == "Inst" { print $2 }'); do
  [[ " ${packages[*]}" == *" $name="* ]] || packages+=("$name")
done
. ./hosts.sh

cat >"$folder/qmp.py" <<'PYTHON'
import json, socket, sys

path, command, *arguments = sys.argv[1:]
monitor = socket.socket(socket.AF_UNIX)
monitor.connect(path)
stream = monitor.makefile("rw")
for name, text in (("qmp_capabilities", "{}"), (command, "".join(arguments) or "{}")):
    print(json.dumps({"execute": name, "arguments": json.loads(text)}), file=stream, flush=True)
    result = next(m["return"] for m in map(json.loads, stream) if "return" in m or "error" in m)
print(result.get("status", ""), end="")
PYTHON
qmp() { python3 "$folder/qmp.py" "$folder/$1" "${@:2}"; }
is() { [ "$(qmp "$1" "$2")" = "$3" ]; }
start() { # start NAME [OPTION...]
  QEMU_MODULE_DIR=$LD_LIBRARY_PATH/qemu qemu-system-x86_64 -L "$folder/root/usr/share/qemu" -L "$folder/root/usr/share/seabios" \
    -m 16 -nodefaults -display none -qmp "unix:$folder/$1,server=on,wait=off" "${@:2}" &
  daemons+=($!)
  wait_for 30 qmp "$1" query-status
}
cancel_handover() { # cancel_handover NAME
  start "$1-destination" -incoming "unix:$folder/$1-migration"
  qmp "$1" migrate-set-capabilities '{"capabilities": [{"capability": "pause-before-switchover", "state": true}]}'
  qmp "$1" migrate "{\"uri\": \"unix:$folder/$1-migration\"}"
  wait_for 30 is "$1" query-migrate pre-switchover
  qmp "$1" migrate_cancel
  wait_for 30 is "$1" query-migrate cancelled
}

start running
cancel_handover running
expect 'a running VM, after the cancellation' "$(qmp running query-status)" running

start paused
qmp paused stop
cancel_handover paused
expect 'a paused VM, after the cancellation' "$(qmp paused query-status)" postmigrate
qmp paused cont
expect 'the same VM, after cont' "$(qmp paused query-status)" running
