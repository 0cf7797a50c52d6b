"""Shutdown vote: an administrator asks the daemon to stop, and local programs may say no.

Interface:   CFG requests TRYSHUTDOWN, REPLYTOSHUTDOWN, TRACKSTART, TRACKSTOP; event TESTSHUTDOWN.
Corosync:    corosync exec/cfg.c (message_handler_req_lib_cfg_tryshutdown, check_shutdown_status).
Invariants:  one vote at a time, and it ends: who has not answered in time has said no, who has gone
             has said yes. Nobody is asked about a shutdown that cannot be refused.
"""

from collections.abc import Callable
from typing import Final

from unisono._base.errors import CsError
from unisono._base.ids import MS, Nanos
from unisono._base.wire.ipc import cfg as ipc
from unisono._base.wire.ipc.cfg import Response, ShutdownFlag
from unisono._base.wire.ipc.qb import encode_status
from unisono._engine.services.service import Connection, ServiceContext

TIMEOUT_MS: Final = 5_000
_TIMEOUT: Final = "cfg.shutdown_timeout"
"""The key of CMAP that may say otherwise."""


class _Vote:
    """Who asked, in which way, and who has not answered yet."""

    __slots__ = ("client", "deadline", "flags", "waits_for")

    def __init__(
        self, client: Connection, flags: int, waits_for: list[Connection], deadline: Nanos
    ) -> None:
        self.client = client
        self.flags = flags
        self.waits_for = waits_for
        self.deadline = deadline


class Shutdown:
    """The votes of one node; `stop` is called when one is won."""

    __slots__ = ("_context", "_stop", "_vote", "_voters")

    def __init__(self, context: ServiceContext, stop: Callable[[], None]) -> None:
        self._context = context
        self._stop = stop
        self._voters: dict[Connection, None] = {}
        self._vote: _Vote | None = None

    @property
    def deadline(self) -> Nanos | None:
        """When the vote is over."""
        return self._vote.deadline if self._vote is not None else None

    def expire(self) -> None:
        """Time is up: who has not answered hears that, and has said no."""
        vote = self._vote
        if vote is None:
            return
        late = ipc.encode_testshutdown(vote.flags, CsError.TIMEOUT)
        for voter in vote.waits_for:
            self._context.notify(voter.client, late)
        self._end(is_agreed=False)

    def track(self, client: Connection) -> None:
        """The client will be asked."""
        self._voters[client] = None

    def untrack(self, client: Connection) -> None:
        """It will not be, and does not mind; also when it has gone."""
        self._voters.pop(client, None)
        if self._vote is not None:
            if self._vote.client is client:
                self._vote = None  # nobody is there to be told
            else:
                self.answer(client, agrees=True)

    def ask(self, client: Connection, flags: int) -> CsError | None:
        """Begin a vote; None: the answer comes when it has ended."""
        if self._vote is not None:
            return CsError.EXIST
        voters = [voter for voter in self._voters if voter is not client]
        if flags == ShutdownFlag.IMMEDIATE or not voters:
            self._stop()
            return CsError.OK
        timeout_ms = self._context.key(_TIMEOUT)
        if not isinstance(timeout_ms, int):
            timeout_ms = TIMEOUT_MS
        deadline = Nanos(self._context.now + timeout_ms * MS)
        self._vote = _Vote(client, flags, voters, deadline)
        for voter in voters:
            self._context.notify(voter.client, ipc.encode_testshutdown(flags))
        return None

    def answer(self, client: Connection, *, agrees: bool) -> CsError:
        """A voter has answered, or is of no matter any more."""
        vote = self._vote
        if vote is None or client not in vote.waits_for:
            return CsError.ACCESS
        vote.waits_for.remove(client)
        if not agrees and vote.flags != ShutdownFlag.REGARDLESS:
            self._end(is_agreed=False)
        elif not vote.waits_for:
            self._end(is_agreed=True)
        return CsError.OK

    def _end(self, *, is_agreed: bool) -> None:
        vote, self._vote = self._vote, None
        assert vote is not None
        is_agreed = is_agreed or vote.flags == ShutdownFlag.REGARDLESS
        if is_agreed:
            self._stop()
        error = CsError.OK if is_agreed else CsError.BUSY
        self._context.reply(vote.client.client, encode_status(Response.TRYSHUTDOWN, error))
