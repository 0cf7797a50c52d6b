"""The shutdown vote, in which local clients may veto a request to stop the daemon.

Only one vote runs at a time, and it always ends: a client that does not answer in time vetoes, and
one that disconnects consents. An immediate shutdown skips the vote. Unlike Corosync, the daemon
also holds one after a signal, without a veto, so that clients can hand over their work.

This implements the CFG requests TRYSHUTDOWN, REPLYTOSHUTDOWN, TRACKSTART and TRACKSTOP and the
TESTSHUTDOWN event. See message_handler_req_lib_cfg_tryshutdown and check_shutdown_status in
Corosync's exec/cfg.c.
"""

from collections.abc import Callable
from typing import Final

from unisono._base.errors import CsError
from unisono._base.ids import MS, Nanos
from unisono.engine.ipc_interface import ShutDown
from unisono.engine.services.service import Connection, ServiceContext
from unisono.engine.wire.ipc import cfg as ipc
from unisono.engine.wire.ipc.cfg import Response, ShutdownFlag
from unisono.engine.wire.ipc.qb import encode_status

TIMEOUT_MS: Final = 5_000
_TIMEOUT_KEY: Final = "cfg.shutdown_timeout"
"""The CMAP key that overrides `TIMEOUT_MS`."""


class _Vote:
    """A vote in progress: its requester, flags and outstanding voters."""

    __slots__ = ("client", "deadline", "flags", "pending")

    def __init__(
        self, client: Connection | ShutDown, flags: int, pending: list[Connection], deadline: Nanos
    ) -> None:
        self.client = client
        self.flags = flags
        self.pending = pending
        self.deadline = deadline


class Shutdown:
    """The coordinator of shutdown votes. It calls `stop` when a vote passes."""

    __slots__ = ("_context", "_stop", "_vote", "_voters")

    def __init__(self, context: ServiceContext, stop: Callable[[], None]) -> None:
        self._context = context
        self._stop = stop
        self._voters: dict[Connection, None] = {}
        self._vote: _Vote | None = None

    @property
    def deadline(self) -> Nanos | None:
        """The time at which the current vote expires, or None if there is no vote."""
        return self._vote.deadline if self._vote is not None else None

    def expire(self) -> None:
        """Count outstanding voters as vetoes and notify them of the timeout."""
        vote = self._vote
        if vote is None:
            return
        timeout_event = ipc.encode_testshutdown(vote.flags, CsError.TIMEOUT)
        for voter in vote.pending:
            self._context.notify(voter.client, timeout_event)
        self._finish(is_approved=False)

    def track(self, client: Connection) -> None:
        """Register a client as a voter."""
        self._voters[client] = None

    def untrack(self, client: Connection) -> None:
        """Unregister a voter, counting its outstanding vote as consent."""
        self._voters.pop(client, None)
        if self._vote is not None:
            if self._vote.client is client:
                self._vote = None  # the requester is gone, so cancel the vote
            else:
                self.record_vote(client, agrees=True)

    def start_vote(self, client: Connection, flags: int) -> CsError | None:
        """Start a vote. Return the result, or None if the reply is deferred until the vote ends."""
        if self._vote is not None:
            return CsError.EXIST
        voters = [voter for voter in self._voters if voter is not client]
        if flags == ShutdownFlag.IMMEDIATE or not voters:
            self._stop()
            return CsError.OK
        self._ask(client, flags, voters)
        return None

    def on_signal(self, effect: ShutDown) -> None:
        """Emit `effect` after a vote, or at once if there are no voters or one is under way."""
        if self._voters and self._vote is None:
            self._ask(effect, ShutdownFlag.REGARDLESS, [*self._voters])
        else:
            self._context.effects.append(effect)

    def _ask(self, client: Connection | ShutDown, flags: int, voters: list[Connection]) -> None:
        timeout_ms = self._context.key(_TIMEOUT_KEY)
        if not isinstance(timeout_ms, int):
            timeout_ms = TIMEOUT_MS
        deadline = Nanos(self._context.now + timeout_ms * MS)
        self._vote = _Vote(client, flags, voters, deadline)
        for voter in voters:
            self._context.notify(voter.client, ipc.encode_testshutdown(flags))

    def record_vote(self, client: Connection, *, agrees: bool) -> CsError:
        """Record a client's vote. Return ACCESS if no vote is expected from it."""
        vote = self._vote
        if vote is None or client not in vote.pending:
            return CsError.ACCESS
        vote.pending.remove(client)
        if not agrees and vote.flags != ShutdownFlag.REGARDLESS:
            self._finish(is_approved=False)
        elif not vote.pending:
            self._finish(is_approved=True)
        return CsError.OK

    def _finish(self, *, is_approved: bool) -> None:
        vote, self._vote = self._vote, None
        assert vote is not None
        if isinstance(vote.client, ShutDown):
            self._context.effects.append(vote.client)
            return
        is_approved = is_approved or vote.flags == ShutdownFlag.REGARDLESS
        if is_approved:
            self._stop()
        error = CsError.OK if is_approved else CsError.BUSY
        self._context.reply(vote.client.client, encode_status(Response.TRYSHUTDOWN, error))
