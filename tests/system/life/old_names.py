"""Old names: names in shared directories that a program could make of its own name and a pid."""

import os

from tests.system.life import listing
from tests.system.life.island import NOBODY

PROGRAMS = ("unisonod", "unisono", "python3")
KINDS = ("file", "link", "directory", "pipe")
FORMS = (
    "/dev/shm/{program}-{pid}",
    "/dev/shm/{program}.{pid}.blackbox",
    "/tmp/{program}-{pid}",
    "/tmp/{program}.{pid}.blackbox",
)
VICTIM = "/run/victim"
"""Where the links lead."""


def occupy(kind: str, pids: int) -> dict[str, str]:
    """Take them all, for each pid up to `pids`, as a user without rights; what is there then."""
    os.setegid(NOBODY)
    os.seteuid(NOBODY)
    try:
        for form in FORMS:
            for program in PROGRAMS:
                for pid in range(pids + 1):
                    _make(kind, form.format(program=program, pid=pid))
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
