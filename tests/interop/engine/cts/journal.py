"""Stands in for systemd on one host: forwards syslog to the shared log, and notes readiness."""

import os
import re
import select
import socket
import time
from pathlib import Path

HEADER = re.compile(r"^<\d+>(\w{3} .\d [\d:]{8} )?")
"""The priority and the optional time with which a syslog datagram starts."""


def listen(path: str) -> socket.socket:
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    listener.bind(path)
    return listener


def main() -> None:
    os.umask(0)  # most of Pacemaker's daemons are not root
    host = socket.gethostname()
    syslog, notify = listen("/run/log"), listen("/run/notify")
    with open("/run/lab/messages", "a", buffering=1) as messages:
        while True:
            for listener in select.select([syslog, notify], [], [])[0]:
                text = listener.recv(65536).decode(errors="replace")
                if listener is syslog:
                    line = HEADER.sub("", text).strip("\0\n").replace("\n", "#012")
                    messages.write(f"{time.strftime('%b %d %T')} {host} {line}\n")
                elif "READY=1" in text:
                    Path("/run/ready").touch()


if __name__ == "__main__":
    main()
