"""A stand-in for QEMU: the init process of a PID namespace, with a QMP socket.

Usage: guest_machine.py SOCKET NAME [MODE]. In mode `deaf` it ignores `quit`.

As with QEMU, everything in the guest is dead by the time that this process has exited, because the
kernel first kills the rest of the namespace.
"""

import json
import signal
import socket
import sys
from pathlib import Path
from typing import Any


def serve(path: Path, name: str, mode: str) -> None:
    """Serve QMP connections one at a time until `quit` is received."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # let the kernel reap orphans
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(path))
        listening.listen()
        while True:
            stream, _ = listening.accept()
            with stream, stream.makefile("rwb") as lines:
                lines.write(b'{"QMP": {}}\n')
                lines.flush()
                for line in lines:
                    command = json.loads(line)["execute"]
                    if command == "quit" and mode != "deaf":
                        return
                    lines.write(json.dumps({"return": answer(command, name)}).encode() + b"\n")
                    lines.flush()


def answer(command: str, name: str) -> Any:
    """Return the result of a QMP command."""
    return {"query-name": {"name": name}, "query-status": {"status": "running"}}.get(command, {})


if __name__ == "__main__":
    serve(Path(sys.argv[1]), sys.argv[2], " ".join(sys.argv[3:]))
