"""The objects of application classes that a member runs, for its clients and its own process."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from unisono._base.errors import UsageError
from unisono.replicated._client.class_calls import check_class
from unisono.replicated._client.handle import Handle
from unisono.replicated._client.objects import OpenObject, OpenObjects
from unisono.replicated._client.session import LOG, Session
from unisono.replicated._state.replicated_object import Replicated

REOPEN_SECONDS: Final = 1.0
"""How long a failure to open an object is reported before the member tries again."""


class Hosts:
    """A member's replicas."""

    def __init__(self) -> None:
        self.mergeable = OpenObjects()
        """The `writes="always"` objects, each of which has a log of its own."""
        self.missed_at: dict[bytes, float] = {}
        """When proxies began to send commands to each object whose class this member lacks."""
        self._session: Session
        self._objects = OpenObjects()
        self._classes: dict[str, type[Replicated]] = {}
        self._kept: dict[bytes, type[Replicated]] = {}
        """The objects that are opened again on demand if they fail."""
        self._starting: dict[bytes, asyncio.Task[Handle[Any]]] = {}
        self._is_closed = False

    def start(self, session: Session) -> None:
        """Watch the member's catalog for objects of the classes that have been added."""
        self._session = session
        session.on_synced.append(self._host_all)
        session.catalog.on_class_opened = self._on_opened

    def add_class(self, cls: type[Replicated]) -> None:
        """Host every object of a class, and create one when a client opens a new name."""
        kind = check_class(cls)
        if self._classes.setdefault(kind._stored_name, kind) is not kind:
            raise UsageError(f"cannot host two classes that are both named {kind._stored_name}")
        if hasattr(self, "_session") and self._session.is_synced:
            self._host_all()

    async def acquire(
        self, name: bytes, cls: type[Replicated], *, verify_replay: bool = True
    ) -> OpenObject:
        """Host an object until the result is released, and create it if necessary."""
        return await self._objects.acquire(name, cls, self._session, verify_replay=verify_replay)

    async def host(self, name: bytes, cls: type[Replicated]) -> Handle[Any]:
        """Host an object until it fails or the member stops, and create it if necessary."""
        return (await self.acquire(name, cls)).ready.result()

    def keep(self, name: bytes, cls: type[Replicated]) -> None:
        """Rebuild a hosted object for the next call whenever its replica has failed."""
        self._kept[name] = cls

    def find(self, name: bytes) -> Handle[Any] | None:
        """Return the replica of an object, if it is running."""
        opened = self._objects.by_name.get(name)
        if opened is None or opened.has_ended or not opened.ready.done():
            return None
        return opened.ready.result()

    def can_host(self, name: bytes, class_name: str) -> bool:
        """Return True if the member runs an object, or has a class with which to do so."""
        return name in self._objects.by_name or name in self._kept or class_name in self._classes

    async def require(self, name: bytes, class_name: str) -> Handle[Any]:
        """Return a replica for which `can_host` is true, once it runs."""
        if task := self.prepare(name, class_name):
            return await asyncio.shield(task)
        return await asyncio.shield(self._objects.by_name[name].ready)

    def prepare(self, name: bytes, class_name: str) -> asyncio.Task[Handle[Any]] | None:
        """Start hosting an object in the background, if the member has its class."""
        cls = self._kept.get(name) or self._classes.get(class_name)
        if cls is not None and name not in self._starting:
            self._starting[name] = task = asyncio.create_task(self.host(name, cls))
            task.add_done_callback(lambda _: self._on_started(name, task))
        return None if cls is None else self._starting[name]

    def _on_started(self, name: bytes, task: asyncio.Task[Handle[Any]]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is None or self._is_closed or name not in self._session.catalog.objects:
            del self._starting[name]
        else:
            LOG.error("Cannot host object %r: %s", name.decode(errors="backslashreplace"), error)
            task.get_loop().call_later(REOPEN_SECONDS, self._starting.pop, name)

    def _host_all(self) -> None:
        for name in self._session.catalog.objects if self._classes else ():
            self._host_stored(name)

    def _on_opened(self, name: bytes) -> None:
        if self._classes and self._session.is_synced:
            self._host_stored(name)

    def _host_stored(self, name: bytes) -> None:
        state = self._session.catalog.objects[name].state
        if not (state.is_builtin or self._is_closed or name in self._objects.by_name):
            self.prepare(name, state.program.name)

    async def close(self) -> None:
        """Close all replicas, which leaves images that any later release can open."""
        self._is_closed = True
        await asyncio.gather(self._objects.close(), self.mergeable.close())
