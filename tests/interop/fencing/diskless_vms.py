"""Diskless QEMU processes for the fencing daemon to find, and their QMP monitors."""

import json
import socket
import subprocess
from pathlib import Path
from typing import Any

from tests.rigs.namespaces.machine import SECONDS_MAX, CommandFailed
from tests.rigs.namespaces.network import Namespace
from tests.rigs.processes.programs import wait_until


def start_vm(
    host: Namespace, name: str, uuid: str, monitor: str, *arguments: str
) -> "subprocess.Popen[bytes]":
    """Start a paused VM, and wait until its QMP socket exists at the host's path `monitor`."""
    argv = ["qemu-system-x86_64", "-name", name, "-uuid", uuid, "-m", "16", "-S", "-nodefaults"]
    argv += ["-no-user-config", "-display", "none", "-qmp", f"unix:{monitor},server=on,wait=off"]
    process = host.start(*argv, *arguments)
    wait_until(host.path(monitor).exists, process=process)
    return process


def execute(monitor: Path, command: str, arguments: Any = None) -> Any:
    """Execute a QMP command and return its result, or raise CommandFailed."""
    orders = [{"execute": "qmp_capabilities"}, {"execute": command, "arguments": arguments or {}}]
    try:
        with socket.socket(socket.AF_UNIX) as stream, stream.makefile("rb") as lines:
            stream.settimeout(SECONDS_MAX)
            stream.connect(str(monitor))
            for order in orders:
                stream.sendall(json.dumps(order).encode())
                while "return" not in (reply := json.loads(lines.readline())):
                    if "error" in reply:
                        raise CommandFailed(reply["error"]["desc"])
    except (OSError, ValueError) as error:
        raise CommandFailed(f"no monitor at {monitor}: {error}") from error
    return reply["return"]
