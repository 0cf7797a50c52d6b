"""A member's warnings about credentials that expire, and its part in the cluster's record of them.

The member logs a certificate only if that changes the record, so usually once for each renewal.
Until it can, for lack of a majority or of the format level, it keeps the certificate in memory.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from unisono._os.wall_clock import wall_time
from unisono.replication.driver import LOG, ReplicaDriver
from unisono.store import limits
from unisono.store.server.clients import Principal, name_certificate
from unisono.store.server.keyring import Keyring
from unisono.store.state.catalog import Catalog
from unisono.store.state.expiries import EXPIRIES_LEVEL, Expiries, merge_expiries, supersedes
from unisono.store.state.operations import RememberClients, SeenCertificate, encode_operation

REVIEW_SECONDS: Final = 60.0
BATCH_MAX: Final = 64
DAY_SECONDS: Final = 86_400


class ClientExpiry:
    """Follows the certificates of all clients. Only the member's event loop may use it."""

    def __init__(
        self,
        driver: ReplicaDriver,
        catalog: Catalog,
        keyring: Keyring,
        list_connected: Callable[[], Iterable[Principal]],
    ) -> None:
        self._driver, self._catalog, self._keyring = driver, catalog, keyring
        self._list_connected = list_connected
        self._keys: tuple[str, ...] = ()
        """The fingerprints of the accepted keys at the last review, since they are costly."""
        self.unlogged: Expiries = {}
        self._is_logging = False
        self._warned: dict[str, float] = {}
        """The days that each client had left at the last warning."""
        self._loop = asyncio.get_running_loop()
        self.timer = self._loop.call_later(REVIEW_SECONDS, self._poll)
        """The member cancels this when it ends."""
        keyring.on_change.append(self.review)

    def _poll(self) -> None:
        """Follow the clock, and the connected clients whose entries have gone."""
        self.timer = self._loop.call_later(REVIEW_SECONDS, self._poll)
        for client in self._list_connected():
            self._note(client)
        self.review()

    def on_connected(self, client: Principal) -> None:
        """Remember the certificate of a client that has been admitted."""
        if self._note(client):
            self.review()

    def _note(self, client: Principal) -> bool:
        is_too_long = len(client.certificate.encode()) > limits.REVOCATION_BYTES_MAX
        if client.expiry_ns is None or client.is_single_use or is_too_long:
            return False
        seen = SeenCertificate(client.certificate, client.expiry_ns // 10**9, client.key)
        known = self.unlogged.get(seen.name) or self._catalog.expiries.get(seen.name)
        if is_new := supersedes(seen, known, self._keys, self._catalog.revocations):
            self.unlogged[seen.name] = seen
        return is_new

    def _merge(self) -> Expiries:
        catalog, unlogged = self._catalog, self.unlogged.values()
        return merge_expiries(catalog.expiries, unlogged, self._keys, catalog.revocations)

    def list_remaining(self) -> dict[str, float]:
        """Return the seconds that each client has left, fewest first. They may be negative."""
        now, is_revoked = wall_time() / 1e9, self._catalog.revocations.covers
        return {
            name_certificate(each.name): each.expiry - now
            for each in sorted(self._merge().values(), key=lambda each: each.expiry)
            if not is_revoked(each.certificate)
        }

    def review(self) -> None:
        """Log what the record lacks, if that is possible now, and warn once a day."""
        driver, catalog = self._driver, self._catalog
        self._keys = tuple(self._keyring.fingerprints.values())
        self.unlogged = {k: v for k, v in self._merge().items() if v != catalog.expiries.get(k)}
        can_log = catalog.level >= EXPIRIES_LEVEL and driver.is_synced and not driver.is_full
        if self.unlogged and can_log and not (self._is_logging or driver.stopped.is_set()):
            self._is_logging = True
            batch = RememberClients(tuple(self.unlogged.values())[:BATCH_MAX], self._keys)
            driver.submit((encode_operation(batch),), partial(self._on_logged, batch))
        self._warn()

    def _on_logged(self, batch: RememberClients, unknown: Exception | None) -> None:
        self._is_logging = False
        if unknown is None:
            self.unlogged = {k: v for k, v in self.unlogged.items() if v not in batch.certificates}
        self._loop.call_soon(self.review)

    def _warn(self) -> None:
        warned, self._warned = self._warned, {}
        for name, seconds in self.list_remaining().items():
            if seconds < limits.EXPIRY_WARNING_SECONDS:
                days = self._warned[name] = seconds // DAY_SECONDS
                if days != warned.get(name):
                    state = "have expired" if days < 0 else f"expire within {days + 1:.0f} day(s)"
                    LOG.warning("The credentials of client %s %s: renew them", name, state)
