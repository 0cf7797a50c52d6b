"""The daemon's state directory, and the replica that uses it."""

import os
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError
from unisono._base.inline_calls import run_inline
from unisono._os.linux.files import create_directory
from unisono._os.trusted_path import Role, explain_distrust
from unisono.ais.paths import AIS_RUN_DIR
from unisono.ais.services.configuration import DaemonSettings
from unisono.ais.services.daemons import DaemonProcess, Daemons
from unisono.replication.protocol.log import ViewRecord

STATE_DIR: Final = Path("/var/lib/unisono-aisd")
INSTANCE_STATE_DIR: Final = "ais-state"
MEMORY_ONLY: Final = "ais.storage is memory: all objects are lost when the last daemon stops"


def find_state_dir(settings: DaemonSettings, socket_dir: Path) -> Path | None:
    """Return the directory in which to store the state, or None to keep it in memory."""
    if not settings.is_durable:
        return None
    if settings.state_dir:
        return Path(settings.state_dir)
    return STATE_DIR if socket_dir == AIS_RUN_DIR else socket_dir / INSTANCE_STATE_DIR


def check_directory(directory: Path) -> None:
    """Create the directory if necessary. Raises StorageError if it is unusable or unsafe."""
    if run_inline.get():  # simulations have their own disks
        return
    try:
        create_directory(directory)
    except OSError as error:
        problem = f"cannot be created ({error.strerror})"
    else:
        if directory.is_dir() and os.access(directory, os.R_OK | os.W_OK | os.X_OK):
            if problem := explain_distrust(directory, Role.PRIVATE):
                raise StorageError(f"cannot trust the state directory {directory}: {problem}")
            return
        problem = "is not a writable directory"
    raise StorageError(
        f"the state directory {directory} {problem}: create it for uid {os.geteuid()}, set "
        "ais.state_dir, or set ais.storage to memory if the data may be lost"
    )


def describe_daemons(view: ViewRecord) -> Daemons:
    """Return the membership in a view record."""
    processes = {*view.lagging, *(each.process for each in view.participants)}
    # A directory that has been moved to another node may still vote under its old name.
    present = {each.member: str(each.process[0]) for each in view.participants}
    nodes = (
        present.get(voter.id, voter.name.removeprefix("node"))
        for voter in view.configuration.voters
        for _ in range(2 if voter.id == view.configuration.sole else 1)
    )
    return Daemons(
        tuple(DaemonProcess(*each) for each in sorted(processes)),
        tuple(sorted(int(node) for node in nodes if node.isdecimal())),
        {},
    )
