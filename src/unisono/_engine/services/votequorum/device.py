"""The quorum device of this node: a local program that polls, and votes or does not.

Interface:   `register`, `poll`, `unregister` for its requests; `ring_changed`, `expire` for time.
Corosync:    corosync exec/votequorum.c, message_handler_req_lib_votequorum_qdevice_*;
             corosync-qdevice(8).
Invariants:  its vote counts from a poll that names the present ring until no other came in time.
"""

from typing import Final

from unisono._base.config.settings import QuorumSettings
from unisono._base.ids import Nanos
from unisono._base.wire.service.votequorum import NodeFlag

REGISTERED: Final = int(NodeFlag.QDEVICE_REGISTERED)
ALIVE: Final = int(NodeFlag.QDEVICE_ALIVE)
CASTS_VOTE: Final = int(NodeFlag.QDEVICE_CAST_VOTE)
MASTER_WINS: Final = int(NodeFlag.QDEVICE_MASTER_WINS)


class QuorumDevice:
    """What is known of it; `flags` are those of this node's nodeinfo."""

    __slots__ = ("_settings", "due", "flags", "is_awaited", "name", "votes")

    def __init__(self, settings: QuorumSettings) -> None:
        self._settings = settings
        self.votes = settings.device_votes
        self.name = b""
        """The same on all nodes, from the first that registered on."""
        self.flags = 0
        self.due: Nanos | None = None
        """When it counts as silent."""
        self.is_awaited = False
        """Whether a membership change waits for its poll."""

    @property
    def is_allowed(self) -> bool:
        """Whether no option in force excludes one; it may come before its votes are configured."""
        settings = self._settings
        return not (
            settings.two_node
            or settings.last_man_standing
            or settings.auto_tie_breaker
            or settings.allow_downscale
        )

    @property
    def votes_cast(self) -> int:
        """The votes that it adds to those of the nodes here."""
        return self.votes if self.flags & CASTS_VOTE else 0

    @property
    def standing(self) -> str:
        """What it does, in a word: for people."""
        if not self.flags & REGISTERED:
            return "absent"
        if not self.flags & ALIVE:
            return "silent"
        return "votes" if self.flags & CASTS_VOTE else "abstains"

    def reconfigure(self, settings: QuorumSettings) -> None:
        """Other settings hold."""
        if settings.device_votes != self._settings.device_votes:
            self.votes = settings.device_votes
        self._settings = settings
        if not self.is_allowed:
            self.unregister()

    def register(self, name: bytes) -> None:
        """The program is there."""
        self.name = self.name or name
        self.flags |= REGISTERED

    def unregister(self) -> None:
        """It is gone on purpose."""
        self.flags = 0
        self.due = None
        self.is_awaited = False

    def poll(self, now: Nanos, *, casts_vote: bool) -> None:
        """It is alive, knows the present ring, and votes or not."""
        self.flags = self.flags & ~CASTS_VOTE | ALIVE | (CASTS_VOTE if casts_vote else 0)
        self.due = Nanos(now + self._settings.device_timeout_ns)
        self.is_awaited = False

    def ring_changed(self, now: Nanos) -> None:
        """Its vote was for a ring that is no more: the next poll decides."""
        if self.flags & ALIVE:
            self.due = Nanos(now + self._settings.device_sync_timeout_ns)
            self.is_awaited = True

    def expire(self) -> None:
        """No poll came in time."""
        self.flags &= ~(ALIVE | CASTS_VOTE)
        self.due = None
        self.is_awaited = False
