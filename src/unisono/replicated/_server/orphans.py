"""Detaching the remote clients that have lost their connection and not come back."""

import asyncio

from unisono.replicated._client.session import Session
from unisono.replicated._limits import REMOTE_GRACE_SECONDS
from unisono.replicated._state.operations import Detach, encode_operation


class OrphanReaper:
    """Detaches clients that stay disconnected.

    Every member runs one, because the member that served a client may be gone as well.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._timers: dict[tuple[bytes, int], asyncio.TimerHandle] = {}
        """By client and connection attempt."""
        session.on_synced.append(self._on_synced)

    def add(self, client: bytes, attempt: int) -> None:
        """Detach a client after the grace period, unless it has reconnected by then."""
        if (client, attempt) not in self._timers and not self._session.is_stopping:
            self._timers[client, attempt] = asyncio.get_running_loop().call_later(
                REMOTE_GRACE_SECONDS, self._expire, client, attempt
            )

    def detach(self, client: bytes, attempt: int, *, is_final: bool) -> None:
        """Detach a client now, unless it has reconnected."""
        session = self._session
        if session.catalog.remote_clients.find(client, attempt) and not session.is_stopping:
            session.submit((encode_operation(Detach(client, attempt, is_final)),), lambda _: None)

    def close(self) -> None:
        """Leave the remaining orphans to the other members."""
        for timer in self._timers.values():
            timer.cancel()

    def _on_synced(self) -> None:
        catalog = self._session.catalog
        for client, row in catalog.remote_clients.rows.items():
            if row.gateway and row.gateway not in catalog.participants:
                self.add(client, row.attempt)

    def _expire(self, client: bytes, attempt: int) -> None:
        del self._timers[client, attempt]
        self.detach(client, attempt, is_final=False)
