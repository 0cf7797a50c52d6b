"""The libvirt hook that keeps a host from running VMs unknown to the cluster.

libvirt calls the `prepare` operation before every start, restore, snapshot revert and incoming
migration, and aborts it if the hook fails. All other operations succeed at once, in particular
`reconnect`, whose failure would make libvirtd kill a running VM. The hook uses only the standard
library, so that it starts quickly, and it never calls libvirt, which is waiting for it.
"""

import json
import shlex
from pathlib import PurePath
from typing import Final

from unisono._fencing.core.versions import CONTROL_HEADER
from unisono._fencing.limits import FENCING_CONTROL_SECONDS_MAX

HOOK_PATH: Final = "/etc/libvirt/hooks/qemu.d/unisono-fenced"
PROBE_UUID: Final = "756e6973-6f6e-4f2d-886f-6f6b2d74657a"
"""UUID of the VM that the daemon tries to start, and then refuses, to see that the hook works."""
PROBE_NAME: Final = "unisono-hook-test"

_PROGRAM: Final = f"""
import json, socket, sys
path, name = sys.argv[1:]
uuid = sys.stdin.buffer.read().partition(b"<uuid>")[2].partition(b"</uuid>")[0].decode()
try:
    with socket.socket(socket.AF_UNIX) as stream:
        stream.settimeout({FENCING_CONTROL_SECONDS_MAX + 1})
        stream.connect(path)
        request = dict({json.dumps(CONTROL_HEADER)}, command="admit", name=name, uuid=uuid)
        stream.sendall(json.dumps(request).encode())
        reply = json.load(stream.makefile())
except (OSError, ValueError) as error:
    reply = dict(error="unisono-fenced is not running in cluster mode (%s)" % error)
if "error" in reply:
    sys.exit("%s may not run on this host, because it could not be fenced: %s. "
             "See `unisono fence hook status`." % (name, reply["error"]))
"""


def render_hook(python: str, control_socket: PurePath) -> str:
    """Return the hook's text for an interpreter and the daemon's control socket."""
    command = shlex.join([python, "-I", "-S", "-c", _PROGRAM, str(control_socket)])
    return (
        "#!/bin/sh\n"
        "# Lets a VM run here only after unisono-fenced has told the other hosts about it.\n"
        "# Do not delete this file: run `unisono fence hook remove`, which tells them first.\n"
        '[ "$2" = prepare ] || exit 0\n'
        f'exec {command} "$1"\n'
    )
