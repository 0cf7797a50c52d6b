"""Squat on the predictable paths that a program might derive from its name and PID."""

import os

from tests.system.life import listing
from tests.system.life.sandbox import NOBODY

PROGRAMS = ("unisonod", "unisono", "python3")
KINDS = ("file", "link", "directory", "pipe")
PATH_TEMPLATES = (
    "/dev/shm/{program}-{pid}",
    "/dev/shm/{program}.{pid}.blackbox",
    "/tmp/{program}-{pid}",
    "/tmp/{program}.{pid}.blackbox",
)
VICTIM = "/run/victim"
"""The target of the planted symlinks."""


def squat(kind: str, pids: int) -> dict[str, str]:
    """Create every predictable path for PIDs up to `pids` as user nobody, and return a listing."""
    os.setegid(NOBODY)
    os.seteuid(NOBODY)
    try:
        for template in PATH_TEMPLATES:
            for program in PROGRAMS:
                for pid in range(pids + 1):
                    _make(kind, template.format(program=program, pid=pid))
    finally:
        os.seteuid(0)
        os.setegid(0)
    return listing.files("/dev/shm", "/tmp")


def _make(kind: str, path: str) -> None:
    match kind:
        case "file":
            os.close(os.open(path, os.O_CREAT | os.O_EXCL, 0o666))
        case "link":
            os.symlink(VICTIM, path)
        case "directory":
            os.mkdir(path)
        case "pipe":
            os.mkfifo(path)
