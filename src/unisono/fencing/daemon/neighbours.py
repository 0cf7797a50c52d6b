"""Tracks whether other hosts serve the same agents as this one."""

import hashlib
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError
from unisono.fencing.core.announcements import HOST_ID_BYTES
from unisono.fencing.limits import FENCING_HOSTS_MAX

FILE_NAME: Final = "other-hosts"
NAME_FILE: Final = "host-name"


class Neighbours:
    """The other hosts that have announced themselves with one of this host's keys.

    Their existence is stored for good: a host that has fallen silent may still be running VMs.
    """

    def __init__(self, state_dir: Path, on_found: Callable[[], None]) -> None:
        """Load the stored state. `on_found` is called when the first other host appears.

        Raises:
            StorageError: If an I/O error hides whether other hosts have been seen.
        """
        self.seed = _read_seed(state_dir)
        """The secret from which this host's identity is derived."""
        self.host_id = hashlib.sha256(self.seed).digest()[:HOST_ID_BYTES]
        self._file = state_dir / FILE_NAME
        self.exist = _exists(self._file)
        self._on_found = on_found
        self._heard: set[bytes] = set()

    def add(self, host_id: bytes, address: str) -> bool:
        """Record an announcement; return True if its sender is new to this process."""
        if host_id in (self.host_id, *self._heard) or len(self._heard) >= FENCING_HOSTS_MAX:
            return False
        self._heard.add(host_id)
        if not self.exist:
            self.exist = True
            with suppress(OSError):  # the next announcement restores it after a restart
                self._file.write_text(f"{address}\n")
            self._on_found()
        return True


def _exists(path: Path) -> bool:
    try:
        path.stat()  # `Path.exists` returns False for some errors, and for all in Python 3.14
    except FileNotFoundError:
        return False
    except OSError as error:
        raise StorageError(f"cannot read {path}: {error.strerror}") from error
    return True


def _read_seed(state_dir: Path) -> bytes:
    """Return a value that survives restarts, and differs even between cloned hosts."""
    machine_id = b""
    with suppress(OSError):
        machine_id = Path("/etc/machine-id").read_bytes()
    parts = machine_id, _recall_name(state_dir / NAME_FILE), os.fsencode(state_dir)
    return b"\0".join(parts)


def _recall_name(path: Path) -> bytes:
    """Return the host name, in its stored form if it has only gained or lost its domain.

    After a change of identity, the other hosts wait for the old one for ever. Ignoring the domain
    instead would make clones in different domains discard each other's reports as their own.
    """
    name = os.fsencode(os.uname().nodename)
    with suppress(OSError):
        stored = path.read_bytes()
        if name in (stored, stored.partition(b".")[0]) or stored == name.partition(b".")[0]:
            return stored
    with suppress(OSError):  # fencing must work even if the disk is full or read-only
        path.write_bytes(name)
    return name
