"""A node's membership in the cluster that replicates objects and locks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from math import ceil, inf
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._base.inline_calls import run_inline
from unisono._base.lease_timing import (
    FAILURE_DETECTION_SECONDS,
    PAIR_DECISION_SECONDS,
    default_lease,
)
from unisono._base.limits import GROUP_NAME_BYTES_MAX, REPLICA_GROUP_PREFIX
from unisono.replicated._levels import LEVELS
from unisono.replicated._limits import REMOTE_LEASE_SECONDS_MAX
from unisono.replicated._log.driver import ReplicaDriver
from unisono.replicated._log.interfaces import MemberHost
from unisono.replicated._log.protocol.settings import ReplicaSettings
from unisono.replicated._log.status import StoreWait, list_waits
from unisono.replicated._log.store import open_store
from unisono.replicated._server.admin.control_socket import serve_admin
from unisono.replicated._server.admin.downloads import Downloads
from unisono.replicated._server.audit import Audit
from unisono.replicated._server.changes import Changes
from unisono.replicated._server.clients import ClientInfo
from unisono.replicated._server.key_expiry import KeyExpiry
from unisono.replicated._server.key_watches import Watches
from unisono.replicated._server.keyring import Keyring
from unisono.replicated._server.lease_expiry import LeaseExpiry
from unisono.replicated._server.member_session import MemberSession, Service
from unisono.replicated._server.submitter import Submitter
from unisono.replicated._state.catalog import Catalog

LEASE_SECONDS: Final = 10.0
_SESSION_SHARE: Final = 0.8
"""The part of its `lease` for which a client asks, so that its work moves within the whole."""
_HOLDER_SHARE: Final = 0.7
"""The part for which it keeps its locks without a renewal."""
_HASH_BYTES: Final = 16


def log_name(namespace: str) -> bytes:
    """Return the name of a namespace's group and log."""
    name = REPLICA_GROUP_PREFIX + namespace.encode()
    if len(name) <= GROUP_NAME_BYTES_MAX:
        return name
    digest = blake2b(name, digest_size=_HASH_BYTES).hexdigest().encode()
    return name[: GROUP_NAME_BYTES_MAX - len(digest)] + digest


class Member:
    """The replica of the log that holds a namespace's objects and lock table."""

    def __init__(self, node: MemberHost, data_dir: Path, namespace: str) -> None:
        self.data_dir = data_dir
        self.namespace = namespace
        self.log_name = log_name(namespace)
        self.session: MemberSession
        self.submitter: Submitter
        self.audit = Audit()
        self.changes = Changes()
        self.keyring = Keyring()
        self.downloads = Downloads()
        self.read_blackbox: Callable[[bool], bytes] | None = None
        self.expiry: LeaseExpiry
        self.lease_seconds = LEASE_SECONDS
        """The default for a client's `lease`."""
        self.key_watches: dict[bytes, Watches] = {}
        self.count_clients: Callable[[], dict[str, int]] = dict
        """Returns the counters of the remote clients that this member serves."""
        self.list_clients: Callable[[], list[ClientInfo]] = list
        self.key_expiry: KeyExpiry
        self._node = node
        self._name = ""
        self._has_synced = False
        self._searches_until = inf

    @property
    def driver(self) -> ReplicaDriver:
        """The driver of the log."""
        return self.session.driver

    @property
    def catalog(self) -> Catalog:
        """The objects in the log."""
        return self.session.catalog

    @property
    def level(self) -> int:
        """The format level that clients must support, once that is known."""
        return self.catalog.level

    @property
    def lacks_majority(self) -> bool:
        """Whether no view can start. A new member first gets some time to find the others."""
        is_known = self._has_synced or asyncio.get_running_loop().time() >= self._searches_until
        return is_known and self.session.lacks_majority

    def list_waits(self) -> tuple[StoreWait, ...]:
        """Return everything that requests to this member have to wait for."""
        return *list_waits(self.driver), *filter(None, [self.expiry.describe_delay()])

    async def start(self, voters: int | None) -> None:
        """Load the store and join the group, without waiting for the other members."""
        self._name = await self._node._member_name()
        size = voters or await self._node._count_nodes()
        self.lease_seconds = await self._choose_lease()
        self.session = self._create_session(size)
        self.driver.survey.report = partial(self.keyring.report, self._name)
        self.catalog.on_wake = self.changes.wake
        self.session.on_synced.append(self._on_synced)
        self.submitter = Submitter(self.session)
        self.expiry = LeaseExpiry(self.session, self.lease_seconds * _SESSION_SHARE)
        self.key_expiry = KeyExpiry(self.session)
        self.audit.start(self.session)
        await self.session.start(self._node, self.log_name, self._create_admin_socket())
        self._searches_until = asyncio.get_running_loop().time() + self.lease_seconds

    def _on_synced(self) -> None:
        self._has_synced = True
        configuration = self.driver.core.state.executor.configuration
        if configuration and configuration.authority:  # holders must outlast its decision
            needed = float(ceil(PAIR_DECISION_SECONDS / _HOLDER_SHARE))
            self.lease_seconds = max(self.lease_seconds, needed)
            self.expiry.default_seconds = self.lease_seconds * _SESSION_SHARE

    async def _choose_lease(self) -> float:
        """Return a lease with which holders keep their locks while the ring replaces a node."""
        seconds = FAILURE_DETECTION_SECONDS
        # Over libqb, the query needs a new connection and may need a new thread (RuntimeError).
        with suppress(UnisonoError, OSError, RuntimeError):
            async with asyncio.timeout(FAILURE_DETECTION_SECONDS):
                seconds = await self._node._exclusion_seconds() or seconds
        needed = ceil(default_lease(seconds) / _HOLDER_SHARE)
        return min(max(LEASE_SECONDS, float(needed)), REMOTE_LEASE_SECONDS_MAX)

    def _create_admin_socket(self) -> Service | None:
        if run_inline.get():  # simulations have no real sockets
            return None
        return serve_admin(self.data_dir, self, self.audit.record)

    def _create_session(self, size: int) -> MemberSession:
        store = open_store(self.data_dir, self.log_name)
        settings = ReplicaSettings(
            self._name,
            size,
            is_durable=True,
            levels=LEVELS,
        )
        return MemberSession(settings, Catalog(), store)

    async def close(self) -> None:
        """Leave the group and close the store."""
        self.key_expiry.close()
        await self.session.close()
