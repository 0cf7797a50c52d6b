"""A relay between descriptor 0 and the daemon's socket that runs as another user.

Usage: relay.py PATH REAL-UID EFFECTIVE-UID GID GROUPS
"""

import os
import select
import socket
import sys
from contextlib import suppress

path, real, effective, gid, groups = sys.argv[1], *map(int, sys.argv[2:5]), sys.argv[5]
if os.geteuid() == 0 and real >= 0:
    os.setgroups([int(item) for item in groups.split()])
    os.setresgid(gid, gid, gid)
    os.setresuid(real, effective, effective)
with socket.socket(fileno=0) as test, socket.socket(socket.AF_UNIX) as daemon:
    daemon.connect(path)
    others = {test: daemon, daemon: test}
    while True:
        for stream in select.select(list(others), [], [])[0]:
            try:
                data = stream.recv(1 << 16)
            except ConnectionResetError:
                data = b""
            if not data:
                sys.exit()
            with suppress(BrokenPipeError):  # the daemon's GOODBYE is read next
                others[stream].sendall(data)
