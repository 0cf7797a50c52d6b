"""The state of the local quorum device, a client that polls the daemon to cast its vote.

The vote counts from a poll that names the current ring until the next poll is overdue. See
corosync-qdevice(8) and message_handler_req_lib_votequorum_qdevice_* in Corosync's
exec/votequorum.c.
"""

from typing import Final

from unisono._base.ids import Nanos
from unisono.engine.config.settings import QuorumSettings
from unisono.engine.wire.service.votequorum import NodeFlag

REGISTERED: Final = int(NodeFlag.QDEVICE_REGISTERED)
ALIVE: Final = int(NodeFlag.QDEVICE_ALIVE)
CASTS_VOTE: Final = int(NodeFlag.QDEVICE_CAST_VOTE)
MASTER_WINS: Final = int(NodeFlag.QDEVICE_MASTER_WINS)


def describe_device(flags: int) -> str:
    """Return the state of a node's device for the status: absent, silent, votes or abstains."""
    if not flags & REGISTERED:
        return "absent"
    if not flags & ALIVE:
        return "silent"
    return "votes" if flags & CASTS_VOTE else "abstains"


class QuorumDevice:
    """The local quorum device. Its `flags` are included in this node's nodeinfo messages."""

    __slots__ = ("_settings", "due", "flags", "is_poll_awaited", "name", "votes")

    def __init__(self, settings: QuorumSettings) -> None:
        self._settings = settings
        self.votes = settings.device_votes
        self.name = b""
        """The cluster-wide device name, set by the first registration."""
        self.flags = 0
        self.due: Nanos | None = None
        """The deadline for the next poll, or None."""
        self.is_poll_awaited = False
        """Whether synchronisation is waiting for the device to poll."""

    @property
    def is_allowed(self) -> bool:
        """Whether the quorum options permit a device. It may register before it is given votes."""
        settings = self._settings
        return not (
            settings.two_node
            or settings.last_man_standing
            or settings.auto_tie_breaker
            or settings.allow_downscale
        )

    @property
    def votes_cast(self) -> int:
        """The votes that the device currently adds to this partition."""
        return self.votes if self.flags & CASTS_VOTE else 0

    def reconfigure(self, settings: QuorumSettings) -> None:
        """Apply new settings, and unregister the device if they no longer permit one."""
        if settings.device_votes != self._settings.device_votes:
            self.votes = settings.device_votes
        self._settings = settings
        if not self.is_allowed:
            self.unregister()

    def register(self, name: bytes) -> None:
        """Mark the device as registered, keeping any name that the cluster already uses."""
        self.name = self.name or name
        self.flags |= REGISTERED

    def unregister(self) -> None:
        """Mark the device as unregistered and withdraw its vote."""
        self.flags = 0
        self.due = None
        self.is_poll_awaited = False

    def poll(self, now: Nanos, *, casts_vote: bool) -> None:
        """Record a poll for the current ring and restart the timeout."""
        self.flags = self.flags & ~CASTS_VOTE | ALIVE | (CASTS_VOTE if casts_vote else 0)
        self.due = Nanos(now + self._settings.device_timeout_ns)
        self.is_poll_awaited = False

    def ring_changed(self, now: Nanos) -> None:
        """Wait for a live device to poll again, since its vote applied to the previous ring."""
        if self.flags & ALIVE:
            self.due = Nanos(now + self._settings.device_sync_timeout_ns)
            self.is_poll_awaited = True

    def expire(self) -> None:
        """Withdraw the vote of a device that has not polled in time."""
        self.flags &= ~(ALIVE | CASTS_VOTE)
        self.due = None
        self.is_poll_awaited = False
