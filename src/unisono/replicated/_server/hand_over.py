"""The wait of a new cluster in memory for its members' records of earlier leases.

Every member logs an `Inherit`, which is empty if it has no record. The first session is opened only
after those of a majority of the voters, so they precede every grant in the log. That majority
overlaps the one that has recorded a lease (see `lease_horizon`). Since sessions wait, rather than
grants, a free lock is never refused.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from unisono._base.errors import CommitUnknown
from unisono.replicated._limits import REMOTE_SESSIONS_MAX
from unisono.replicated._log.protocol.client import CommitCallback
from unisono.replicated._log.status import StoreWait
from unisono.replicated._server.member_session import MemberSession
from unisono.replicated._state.operations import Connect, Inherit, encode_operation

STRAGGLER_SECONDS: Final = 2.0
"""How long a majority waits for the other participants, since some members may keep no record."""
POLL_SECONDS: Final = 0.25


class HandOver:
    """Holds back this member's new sessions until enough members have handed over."""

    def __init__(
        self, session: MemberSession, submit: Callable[[Connect, CommitCallback], None]
    ) -> None:
        self._session = session
        self._submit = submit
        self._loop = asyncio.get_running_loop()
        self._is_ready = False
        self._heard: set[bytes] = set()
        self._heard_at = 0.0
        self._held: list[tuple[Connect, CommitCallback]] = []
        self._timer: asyncio.TimerHandle | None = None
        session.catalog.on_inherit = self._on_inherit
        session.on_synced.append(self._announce)
        session.on_ended.append(self._release)

    def finish(self) -> None:
        """Declare that this member has submitted its record, or has none. This is idempotent."""
        if not self._is_ready:
            self._is_ready = True
            self._announce()

    def submit(self, operation: Connect, callback: CommitCallback) -> None:
        """Log the start of a session as soon as that is safe."""
        if len(self._held) >= REMOTE_SESSIONS_MAX:
            self._loop.call_soon(callback, CommitUnknown("too many clients are waiting"))
        else:
            self._held.append((operation, callback))
            self._release()

    def describe_wait(self) -> StoreWait | None:
        """Return the wait, if any client is being held back."""
        text = "new clients wait until the members have reported the leases of an earlier cluster"
        return StoreWait("hand-over", text) if self._held else None

    def _announce(self) -> None:
        """Do so in every view, because a new participant may have skipped the earlier entries."""
        session = self._session
        has_peers = len(session.catalog.participants) > 1
        if self._is_ready and has_peers and not self._is_unnecessary():
            session.submit((encode_operation(Inherit(b"", 0.0, 0)),), bool)
        self._release()

    def _on_inherit(self, client: bytes) -> None:
        if client not in self._heard and not self._is_unnecessary():
            self._heard = self._heard.intersection(self._session.catalog.participants) | {client}
            self._heard_at = self._loop.time()
            self._loop.call_soon(self._release)

    def _is_unnecessary(self) -> bool:
        """Return True if this is no new cluster in memory, or submitting would fail anyway."""
        session, view = self._session, self._session.driver.core.view
        has_had_session = session.catalog.leases.last_id > 0
        return has_had_session or session.is_stopping or (view is not None and view.is_durable)

    def _is_complete(self) -> bool:
        view = self._session.driver.core.view
        if view is None or not (view.is_established and self._is_ready):
            return False
        heard = self._heard | {self._session.client}  # its own operations stay in order
        members = [each.member for each in view.record.participants if each.client in heard]
        if len(members) == len(view.participants):
            return True
        has_waited = self._loop.time() >= self._heard_at + STRAGGLER_SECONDS
        return has_waited and view.record.configuration.has_majority(members)

    def _release(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._is_unnecessary() or self._is_complete():
            held, self._held = self._held, []
            for operation, callback in held:
                self._submit(operation, callback)
        elif self._held:
            self._timer = self._loop.call_later(POLL_SECONDS, self._release)
