"""Linearizable reads that need no log entry, no disk write and no clock.

This is the read-only protocol of Ongaro, "Consensus: Bridging Theory and Practice" (2014), section
6.4, except that any participant can use it, not only a leader. A read may use the local state if:

1. The replica has executed everything that its view has committed anywhere. An entry commits only
   after every participant has received it, so it is enough that nothing received is outstanding.
2. No later view has started. A later view needs reports from a majority of the voters, and a
   replica leaves its view before it reports. It is therefore enough that a majority confirms, after
   the read has begun, that it is still in this view.

The messages are datagrams that bypass the process group, so they may be lost, duplicated or
reordered. A read that cannot meet both conditions promptly goes through the log instead.
"""

from collections.abc import Callable
from itertools import count
from typing import Final, NamedTuple

from msgspec import DecodeError, Struct, msgpack

from unisono.replicated._limits import READ_ROUNDS_MAX
from unisono.replicated._log.protocol.active_view import ActiveView
from unisono.replicated._log.protocol.client import CommitCallback
from unisono.replicated._log.protocol.log import ViewRecord
from unisono.replicated._log.protocol.replica import ReplicaCore

READ_TICK_SECONDS: Final = 0.01
"""A read waits for confirmations for at least this long, and for at most twice as long."""


class CheckView(Struct, frozen=True, array_like=True, gc=False, tag=1):
    """A request to confirm that the recipient is still in a view."""

    view_id: bytes
    number: int


class ViewOk(Struct, frozen=True, array_like=True, gc=False, tag=2):
    """The positive response to `CheckView`. There is no negative one."""

    view_id: bytes
    number: int
    member: bytes


_encode: Final = msgpack.Encoder().encode
_decode: Final = msgpack.Decoder(CheckView | ViewOk).decode


class _Round(NamedTuple):
    view: ActiveView
    awaited: set[bytes]
    """The voters that have yet to confirm the view."""
    tick: int
    callback: CommitCallback


class ReadIndex:
    """The reads of one replica that are waiting for confirmation, and its responses to others."""

    def __init__(self, core: ReplicaCore, send: Callable[[int, bytes], object]) -> None:
        """Create the state machine. `send` transmits a datagram to the replica on a node."""
        self.rounds: dict[int, _Round] = {}
        self._core = core
        self._send = send
        self._numbers = count()
        self._ticks = 0
        self._view: ActiveView | None = None
        self._peers: dict[bytes, int] = {}
        """The nodes of the voters that are asked in `_view`."""

    def try_read(self, callback: CommitCallback) -> bool:
        """Start a read, or return False if it has to go through the log.

        The caller must have passed every message that its node has received to the core, including
        any that were still waiting for safe delivery. `callback` may be called immediately.
        """
        core = self._core
        view, state = core.view, core.state
        if view is None or not core.is_synced or core.settings.is_mergeable:
            return False
        if state.executor.position.index < state.log.head.index:
            return False
        if core.client.pending or len(self.rounds) >= READ_ROUNDS_MAX:
            return False  # a read follows the caller's own earlier writes
        if view is not self._view:
            self._view, self._peers = view, choose_peers(view.record, state.member)
        if not self._peers:
            callback(None)
            return True
        number = next(self._numbers)
        self.rounds[number] = _Round(view, {*self._peers}, self._ticks, callback)
        request = _encode(CheckView(view.id, number))
        for node in self._peers.values():
            self._send(node, request)
        return True

    def receive(self, data: bytes | memoryview, node: int) -> None:
        """Handle a datagram, which may be meant for a replica of another log."""
        core = self._core
        try:
            message = _decode(data)
        except (DecodeError, UnicodeError, RecursionError):
            core.counters["malformed_messages"] += 1
            return
        if core.view is None or message.view_id != core.view.id:
            return
        if isinstance(message, CheckView):
            self._send(node, _encode(ViewOk(message.view_id, message.number, core.state.member)))
        elif (waiting := self.rounds.get(message.number)) and waiting.view is core.view:
            waiting.awaited.discard(message.member)
            if not waiting.awaited and core.is_synced:
                del self.rounds[message.number]
                core.counters["confirmed_reads"] += 1
                waiting.callback(None)

    def tick(self) -> list[CommitCallback]:
        """Advance by `READ_TICK_SECONDS`, and return the reads that must go through the log."""
        self._ticks += 1
        overdue = [number for number, each in self.rounds.items() if each.tick < self._ticks - 1]
        return [self.rounds.pop(number).callback for number in overdue]


def choose_peers(record: ViewRecord, member: bytes) -> dict[bytes, int]:
    """Return the nodes of just enough voters to make a quorum with `member`.

    Each replica asks those that follow it in the view, which spreads the load.
    """
    configuration, participants = record.configuration, record.participants
    voters = {voter.id for voter in configuration.voters}
    own = next(n for n, each in enumerate(participants) if each.member == member)
    others = (*participants[own + 1 :], *participants[:own])
    needed = configuration.quorum_size - (member in voters)
    chosen = [each for each in others if each.member in voters][:needed]
    assert len(chosen) == needed, "the participants of a view include a quorum"
    return {each.member: each.process[0] for each in chosen}
