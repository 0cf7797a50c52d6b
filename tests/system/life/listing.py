"""Snapshots of files, processes, descriptors, memfds and sockets, for detecting leaks."""

import os
import re
import stat
from pathlib import Path

DIRECTORIES = ("/tmp", "/dev/shm", "/run", "/var/lib/corosync")
_MEMFD = re.compile(r"/memfd:[^ ]+")
_IMPLICIT_KEYRING = re.compile(r" keyring +[_.]")
"""A keyring that the kernel names and manages, such as `_ses` for each service of systemd."""


def files(*directories: str) -> dict[str, str]:
    """Map each path under `directories` to its mode, owner, size and symlink target."""
    results = {}
    for directory in directories or DIRECTORIES:
        for parent, names, file_names in os.walk(directory):
            for name in (*names, *file_names):
                path = os.path.join(parent, name)
                try:
                    info = os.lstat(path)
                    target = os.readlink(path) if stat.S_ISLNK(info.st_mode) else ""
                except FileNotFoundError:
                    continue
                size = 0 if stat.S_ISDIR(info.st_mode) else info.st_size
                results[path] = f"{stat.filemode(info.st_mode)} {info.st_uid} {size} {target}"
            names[:] = [name for name in names if not os.path.ismount(os.path.join(parent, name))]
    return results


def processes() -> dict[int, str]:
    """Return the name of every process in the sandbox, by PID."""
    results = {}
    for entry in os.listdir("/proc"):
        if entry.isdecimal():
            try:
                results[int(entry)] = Path(f"/proc/{entry}/comm").read_text().strip()
            except (FileNotFoundError, ProcessLookupError):
                continue
    return results


def descriptors(pid: int | str = "self") -> list[str]:
    """Return the targets of a process's file descriptors, with long numbers masked."""
    results = []
    for entry in os.listdir(f"/proc/{pid}/fd"):
        try:
            results.append(os.readlink(f"/proc/{pid}/fd/{entry}"))
        except FileNotFoundError:
            continue
    return sorted(re.sub(r"\d{3,}", "N", item) for item in results)


def memfds() -> list[str]:
    """Return every memfd that a process in the sandbox has open or mapped."""
    results = []
    for pid in processes():
        try:
            results += _MEMFD.findall(" ".join(descriptors(pid)))
            results += _MEMFD.findall(Path(f"/proc/{pid}/maps").read_text())
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue
    return sorted(results)


def sockets() -> int:
    """Return the number of Unix sockets in this network namespace."""
    return len(Path("/proc/net/unix").read_text().splitlines()) - 1


def keys() -> int:
    """Count the kernel's keys, apart from those that come and go with any container on the host."""
    lines = Path("/proc/keys").read_text().splitlines()
    return sum(not _IMPLICIT_KEYRING.search(line) for line in lines)


def snapshot() -> dict[str, object]:
    """Return a snapshot of all resources, omitting details that change on their own."""
    return {
        "files": files(),
        "processes": {str(pid): name for pid, name in processes().items()},
        "descriptors": descriptors(),
        "maps": len(Path("/proc/self/maps").read_text().splitlines()),
        "memory": memfds(),
        "sockets": sockets(),
        "semaphores": Path("/proc/sysvipc/sem").read_text(),
        "segments": Path("/proc/sysvipc/shm").read_text(),
        "keys": keys(),
    }
