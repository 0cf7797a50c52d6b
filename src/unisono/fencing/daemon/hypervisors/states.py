"""What each state of libvirt 9 to 11, and each run state of QEMU, says about a VM.

A state that is not in the table proves nothing, so requests for that VM fail and name it.

The numbers are those of libvirt's include/libvirt/libvirt-domain.h, and do not depend on the
version of the bindings. Each row ends with its source: the function in libvirt's src/qemu that
sets the state, or else the file that defines it.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Any, Final, NamedTuple


class Meaning(Enum):
    """What a state proves on its own."""

    RUNNING = auto()
    """The guest executes here."""
    HALTED = auto()
    """The process has the guest's memory, but does not execute it.

    libvirt keeps such a state throughout a migration, so the guest may have left since.
    """
    STARTING = auto()
    """The process has not begun to execute the guest, so it does not supersede a saved image."""
    HANDOVER = auto()
    """The process is at one end of a migration, and it is open which end will run the guest."""
    RECEIVING = auto()
    """The guest executes here, but the source of its migration still has part of its memory."""
    SENT = auto()
    """The process has sent the guest to another one."""
    ENDED = auto()
    """The process has exited. It may have sent the guest away before."""
    MIGRATED = auto()
    SAVED = auto()
    """The process has exited, and the guest can continue from an image."""
    FORGOTTEN = auto()
    """There is no process, and the state does not say how the guest's last run ended."""
    UNCLASSIFIED = auto()


class State(NamedTuple):
    """A row of the table."""

    name: str
    meaning: Meaning
    source: str = ""


QMP: Final = "qmp"
SHUT_OFF: Final = 5
_HEADER: Final = "libvirt-domain.h"
_SCHEMA: Final = "QEMU's qapi/run-state.json"

STATES: Final[Mapping[tuple[int | str, int | str], State]] = {
    (0, 0): State("no state", Meaning.HALTED, _HEADER),
    (1, 0): State("running (unknown)", Meaning.RUNNING, _HEADER),
    (1, 1): State("running (booted)", Meaning.RUNNING, "qemuProcessFinishStartup"),
    (1, 2): State("running (migrated)", Meaning.RUNNING, "qemuMigrationDstFinishFresh"),
    (1, 3): State("running (restored)", Meaning.RUNNING, "qemuSaveImageStartVM"),
    (1, 4): State("running (from snapshot)", Meaning.RUNNING, "qemuSnapshotRevertActive"),
    (1, 5): State("running (unpaused)", Meaning.RUNNING, "qemuDomainResume"),
    (1, 6): State("running (canceled)", Meaning.RUNNING, "qemuMigrationSrcRestoreDomainState"),
    (1, 7): State("running (save canceled)", Meaning.RUNNING, "qemuDomainSaveInternal"),
    (1, 8): State("running (wakeup)", Meaning.RUNNING, "qemuProcessHandlePMWakeup"),
    (1, 9): State("running (crashed)", Meaning.RUNNING, "qemuProcessFakeReboot"),
    (1, 10): State("running (post-copy)", Meaning.RECEIVING, "qemuMigrationDstFinishFresh"),
    (1, 11): State("running (copy failed)", Meaning.RECEIVING, "qemuMigrationDstPostcopyFailed"),
    (2, 0): State("blocked", Meaning.RUNNING, _HEADER),
    (3, 0): State("paused (unknown)", Meaning.HALTED, "qemuProcessUpdateState"),
    (3, 1): State("paused (user)", Meaning.HALTED, "qemuDomainSuspend"),
    # It outlasts its job if the client dies (qemuMigrationAnyConnectionClosed) or libvirtd restarts
    # (qemuProcessRecoverMigrationOut). A guest that is restored as paused has it too.
    (3, 2): State("paused (migrating)", Meaning.HANDOVER, "qemuProcessHandleStop"),
    (3, 3): State("paused (saving)", Meaning.HALTED, "qemuDomainSaveInternal"),
    (3, 4): State("paused (dumping)", Meaning.HALTED, "qemuDomainCoreDumpWithFormat"),
    (3, 5): State("paused (I/O error)", Meaning.HALTED, "qemuProcessHandleIOError"),
    (3, 6): State("paused (watchdog)", Meaning.HALTED, "qemuProcessHandleWatchdog"),
    (3, 7): State("paused (from snapshot)", Meaning.HALTED, "qemuSnapshotRevertActive"),
    (3, 8): State("paused (shutting down)", Meaning.HALTED, "qemuMonitorVMStatusToPausedReason"),
    (3, 9): State("paused (snapshot)", Meaning.HALTED, "qemuSnapshotCreateActiveExternal"),
    (3, 10): State("paused (crashed)", Meaning.HALTED, "qemuDomainReset"),
    (3, 11): State("paused (starting up)", Meaning.STARTING, "qemuProcessInit"),
    (3, 12): State("paused (post-copy)", Meaning.SENT, "qemuProcessHandleMigrationStatus"),
    (3, 13): State("paused (copy failed)", Meaning.SENT, "qemuMigrationSrcPostcopyFailed"),
    (3, 14): State("paused (API error)", Meaning.HALTED, "qemuMigrationSrcRestoreDomainState"),
    (4, 0): State("in shutdown (unknown)", Meaning.HALTED, "qemuProcessHandleShutdown"),
    (4, 1): State("in shutdown (user)", Meaning.HALTED, _HEADER),
    (5, 0): State("unknown", Meaning.FORGOTTEN, "qemuProcessReconnect"),
    (5, 1): State("shutdown", Meaning.ENDED, "processMonitorEOFEvent"),
    (5, 2): State("destroyed", Meaning.ENDED, "qemuDomainDestroyFlags"),
    (5, 3): State("crashed", Meaning.ENDED, "processMonitorEOFEvent"),
    (5, 4): State("migrated", Meaning.MIGRATED, "qemuMigrationSrcComplete"),
    (5, 5): State("saved", Meaning.SAVED, "qemuDomainSaveInternal"),
    (5, 6): State("failed", Meaning.FORGOTTEN, "qemuProcessStart"),
    (5, 7): State("from snapshot", Meaning.ENDED, "qemuSnapshotRevertInactive"),
    (5, 8): State("daemon", Meaning.FORGOTTEN, "qemuProcessReconnect"),
    (6, 0): State("crashed (unknown)", Meaning.HALTED, _HEADER),
    (6, 1): State("crashed (panicked)", Meaning.HALTED, "processGuestPanicEvent"),
    (7, 0): State("pmsuspended", Meaning.HALTED, "qemuProcessHandlePMSuspend"),
    **{
        (QMP, name): State(name, meaning, _SCHEMA)
        for name, meaning in {
            "running": Meaning.RUNNING,
            "debug": Meaning.HALTED,
            "guest-panicked": Meaning.HALTED,
            "internal-error": Meaning.HALTED,
            "io-error": Meaning.HALTED,
            "paused": Meaning.HALTED,
            "prelaunch": Meaning.HALTED,
            "restore-vm": Meaning.HALTED,
            "save-vm": Meaning.HALTED,
            "shutdown": Meaning.HALTED,
            "suspended": Meaning.HALTED,
            "watchdog": Meaning.HALTED,
            "inmigrate": Meaning.HANDOVER,
            "finish-migrate": Meaning.HANDOVER,
            "colo": Meaning.HANDOVER,  # a replica takes over if this process exits
            "postmigrate": Meaning.SENT,
        }.items()
    },
}
"""By libvirt's state and reason, or by `QMP` and the run state."""
SHUT_OFF_REASONS: Final = {row.name: row for key, row in STATES.items() if key[0] == SHUT_OFF}
"""By the name that libvirt writes to a domain's log."""
ABORTED_HANDOVER: Final = State("migration aborted", Meaning.HALTED)
UNCLASSIFIED_TEXT: Final = (
    "the hypervisor reports {1} for {0}, and this release does not know what that means; upgrade "
    "Unisono, or start or resume the VM, then fence it again"
)


def classify(state: int | str, reason: int | str) -> State:
    """Return the row for a key of `STATES`, or one that is unclassified and names the key."""
    return STATES.get((state, reason)) or State(f"state {state}/{reason}", Meaning.UNCLASSIFIED)


def classify_qemu(status: Mapping[str, Any], migration: Mapping[str, Any]) -> State:
    """Return the row for the results of `query-status` and `query-migrate`.

    A reset turns every stopped state into "prelaunch", and only the record of the last migration
    then distinguishes a source from a paused VM. A destination's record has no duration, and a
    snapshot leaves one with a duration of zero.

    Conversely, an aborted handover leaves a stopped VM in "postmigrate", where QEMU would have
    resumed a running one. Its process usually holds the only copy.
    """
    name, outcome = str(status.get("status")), migration.get("status")
    if name == "prelaunch" and outcome == "completed" and migration.get("total-time"):
        name = "postmigrate"
    if name == "postmigrate" and outcome in ("cancelling", "cancelled", "failed"):
        return ABORTED_HANDOVER
    return classify(QMP, name)
