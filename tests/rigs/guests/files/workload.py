#!/usr/bin/python3 -IS
"""The cluster's resources, which report to the observer through a virtio port once a second.

`job` only reports that it is running. `writer` first appends its report to a file on GFS2. It
takes a POSIX lock to do so, because DLM sends those through the cluster daemon.
"""

import fcntl
import glob
import itertools
import os
import sys
import time

PORTS = {"job": 2, "writer": 3}


def append(line: bytes) -> None:
    with open("lines", "ab", buffering=0) as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        if file.write(line) != len(line):
            sys.exit("short write")
        os.fsync(file)


def main(resource: str) -> None:
    [path] = glob.glob(f"/dev/vport*p{PORTS[resource]}")
    port = os.open(path, os.O_WRONLY)
    if resource == "writer":
        # Keep the file system busy. At a shutdown, systemd unmounts it without waiting for
        # Pacemaker, and later lines would go to the empty mount point.
        os.chdir("/mnt/shared")
    run = os.urandom(4).hex()
    for number in itertools.count():
        line = f"{resource} {os.uname().nodename} {run} {number}\n".encode()
        if resource == "writer":
            append(line)
        os.write(port, line)
        time.sleep(1)


if __name__ == "__main__":
    main(sys.argv[1])
