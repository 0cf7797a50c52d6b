"""A node's membership in the cluster that replicates objects and locks."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from pathlib import Path
from typing import Final

from unisono._base.inline_calls import run_inline
from unisono._base.limits import GROUP_NAME_BYTES_MAX, REPLICA_GROUP_PREFIX
from unisono.replicated._client.lock_client import LockClient
from unisono.replicated._levels import LEVELS
from unisono.replicated._log.driver import LOG, ReplicaDriver
from unisono.replicated._log.interfaces import MemberHost
from unisono.replicated._log.protocol.settings import ReplicaSettings
from unisono.replicated._server.key_expiry import KeyExpiry
from unisono.replicated._server.lease_expiry import LeaseExpiry
from unisono.replicated._server.member_session import MemberSession, Service
from unisono.replicated._server.orphans import OrphanReaper
from unisono.replicated._state.catalog import Catalog
from unisono.replicated._state.replicated_object import Replicated

_HASH_BYTES: Final = 16


def log_name(namespace: str, mergeable_object: bytes | None = None) -> bytes:
    """Return the name of a namespace's group and log, or that of a `writes="always"` object."""
    name = REPLICA_GROUP_PREFIX + namespace.encode()
    if mergeable_object is not None:
        name += b"/" + mergeable_object
    if len(name) <= GROUP_NAME_BYTES_MAX:
        return name
    digest = blake2b(name, digest_size=_HASH_BYTES).hexdigest().encode()
    return name[: GROUP_NAME_BYTES_MAX - len(digest)] + digest


class Member:
    """The replica of the log that holds a namespace's objects and lock table."""

    def __init__(self, node: MemberHost, data_dir: Path | None, namespace: str) -> None:
        self.data_dir = data_dir
        self.namespace = namespace
        self.session: MemberSession
        self.locks: LockClient
        self.expiry: LeaseExpiry
        self.orphans: OrphanReaper
        self.mergeable_sessions: dict[bytes, MemberSession] = {}
        """The replicas of the open `writes="always"` objects, by log name."""
        self.count_clients: Callable[[], dict[str, int]] = dict
        """Returns the counters of the remote clients that this member serves."""
        self._key_expiry: KeyExpiry
        self._node = node
        self._name = ""

    @property
    def driver(self) -> ReplicaDriver:
        """The driver of the shared log."""
        return self.session.driver

    @property
    def catalog(self) -> Catalog:
        """The objects in the shared log."""
        return self.session.catalog

    @property
    def drivers(self) -> dict[bytes, ReplicaDriver]:
        """The drivers of all running logs, by log name."""
        sessions = {log_name(self.namespace): self.session} | self.mergeable_sessions
        return {name: each.driver for name, each in sessions.items() if not each.has_ended}

    @property
    def catalogs(self) -> list[Catalog]:
        """The catalogs of all running logs, starting with the shared one."""
        mergeable = self.mergeable_sessions.values()
        return [self.catalog, *(each.catalog for each in mergeable if not each.has_ended)]

    async def failure_detection_seconds(self) -> float:
        """Return the time after which the ring removes a silent node, or 0 if it is unknown."""
        return await self._node._failure_detection_seconds()

    async def start(self, voters: int | None) -> None:
        """Load the store and join the group, without waiting for the other members."""
        self._name = await self._node._member_name()
        size = voters or await self._node._count_nodes()
        log = log_name(self.namespace)
        self.session = self._create_session(log, size, None)
        self.locks = LockClient(self.session, self.failure_detection_seconds)
        self.expiry = LeaseExpiry(self.session, self.locks.query_lease)
        self.orphans = OrphanReaper(self.session)
        self._key_expiry = KeyExpiry(self.session)
        await self.session.start(self._node, log, self._create_admin_socket())
        self.locks.on_started()

    def change_host(self, node: MemberHost) -> None:
        """Continue on another node, after the previous one has closed `locks`."""
        self._node = node

    def _create_admin_socket(self) -> Service | None:
        if self.data_dir is None or run_inline.get():  # simulations have no real sockets
            return None
        from unisono.replicated._server.admin.requests import execute_request
        from unisono.replicated._server.admin.socket_server import AdminServer

        return AdminServer(self.data_dir, partial(execute_request, self)).run()

    async def open_mergeable(
        self, name: bytes, cls: type[Replicated], *, verify_replay: bool
    ) -> MemberSession:
        """Start the replica of a `writes="always"` object. The caller must close it.

        This also works on a member that has not been started.
        """
        self._name = self._name or await self._node._member_name()
        log = log_name(self.namespace, name)
        session = self._create_session(log, 1, cls)
        if not verify_replay:
            session.catalog.on_merge_mismatch = partial(LOG.warning, "Merging %r although %s", name)
        await session.start(self._node, log)
        running = {key: each for key, each in self.mergeable_sessions.items() if not each.has_ended}
        self.mergeable_sessions = running | {log: session}
        return session

    def _create_session(
        self, log: bytes, size: int, mergeable_class: type[Replicated] | None
    ) -> MemberSession:
        store = None
        if self.data_dir is not None:
            from unisono.replicated._log.store import open_store  # lazy: avoids loading SQLite

            store = open_store(self.data_dir, log, is_main=mergeable_class is None)
        settings = ReplicaSettings(
            self._name,
            size,
            is_durable=store is not None,
            is_mergeable=mergeable_class is not None,
            has_safe_delivery=self._node.protocol != "qb",
            levels=LEVELS,
        )
        return MemberSession(settings, Catalog(mergeable_class), store)

    async def close(self) -> None:
        """Leave all groups and close the store."""
        self.orphans.close()
        self._key_expiry.close()
        for session in (*self.mergeable_sessions.values(), self.session):
            await session.close()
