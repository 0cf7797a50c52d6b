"""The objects of application classes that a member runs, for its clients and its own process.

An object fails if its class does not fit the stored one, diverges, or raises outside a command or
query. That never affects the member's vote or its other objects. The member tries to rebuild the
object, from another member's image if need be, and refuses its calls while that does not succeed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from unisono._base.errors import ObjectDeleted, UnisonoError, UsageError
from unisono.replicated._client.class_calls import check_class
from unisono.replicated._client.handle import Handle
from unisono.replicated._client.objects import OpenObject, OpenObjects
from unisono.replicated._client.session import LOG, Session
from unisono.replicated._log.pacing import call_in_slices
from unisono.replicated._state.command_machine import CommandMachine
from unisono.replicated._state.operations import Close, Open, encode_operation
from unisono.replicated._state.program import describe_program
from unisono.replicated._state.replicated_object import Replicated

REOPEN_SECONDS: Final = 1.0
"""How long a failure to open an object is reported before the member tries again."""
RETRY_SECONDS_MAX: Final = 30.0
"""The longest interval between the attempts that no call has asked for."""
REASON_CHARS_MAX: Final = 600
DELETED_KEPT_MAX: Final = 1_024
"""The number of deleted objects that the proxies of an embedded member can create again."""


@dataclass(slots=True)
class _Retry:
    timer: asyncio.TimerHandle
    seconds: float


class Hosts:
    """A member's replicas."""

    def __init__(self) -> None:
        self.missed_at: dict[bytes, float] = {}
        """When proxies began to send commands to each object whose class this member lacks."""
        self.failures: dict[bytes, str] = {}
        """Why each object has failed on this member, until it runs again or is deleted."""
        self.on_failures_changed: Callable[[], object] = bool
        self.failure_count = 0
        """How often a running object has failed, since a rebuild soon hides that."""
        self.unopenable: set[bytes] = set()
        """The failed objects that the last attempt could not open."""
        self._pinned: dict[bytes, bool] = {}
        """The objects that are created whenever they are absent, and their `verify_replay`."""
        self._retries: dict[bytes, _Retry] = {}
        self._watched: set[OpenObject] = set()
        self._session: Session
        self._objects = OpenObjects()
        self._classes: dict[str, type[Replicated]] = {}
        self._kept: dict[bytes, type[Replicated]] = {}
        """The objects that are opened again on demand if they fail."""
        self._deleted: dict[bytes, None] = {}
        """Those of them that have been deleted, oldest first."""
        self._starting: dict[bytes, asyncio.Task[Handle[Any]]] = {}
        self._is_closed = False

    def start(self, session: Session) -> None:
        """Watch the member's catalog for objects of the classes that have been added."""
        self._session = session
        session.on_synced.append(self._host_all)
        session.catalog.on_class_opened = self._on_opened
        session.catalog.on_deleted.append(self._on_deleted)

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
        opened = await self._objects.acquire(name, cls, self._session, verify_replay=verify_replay)
        if opened not in self._watched:
            self._watched.add(opened)
            opened.task.add_done_callback(partial(self._on_ended, name, opened))
            self.unopenable.discard(name)
            if self.failures.pop(name, None):
                LOG.info("Object %s is running again", _label(name))
                self.on_failures_changed()
        return opened

    async def host(self, name: bytes, cls: type[Replicated]) -> Handle[Any]:
        """Host an object until it fails or the member stops, and create it if necessary."""
        opened = await self.acquire(name, cls, verify_replay=self._pinned.get(name, True))
        return opened.ready.result()

    async def pin(self, name: bytes, cls: type[Replicated], *, verify_replay: bool = True) -> None:
        """Host an object for good. Return once the first attempt has succeeded or failed."""
        self._kept[name], self._pinned[name] = cls, verify_replay
        if task := self.prepare(name, ""):
            await asyncio.wait([task])

    def explain_failure(self, name: bytes) -> str:
        """Return the message for the callers of one of the `failures`."""
        return f"object {_label(name)} has failed on the member: {self.failures[name]}"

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
            if name in self._session.catalog.objects:
                self._session.joining.add(name)
            self._starting[name] = task = asyncio.create_task(self.host(name, cls))
            task.add_done_callback(lambda _: self._on_started(name, task))
        return None if cls is None else self._starting[name]

    def create(self, name: bytes, class_name: str) -> None:
        """Create a missing object ahead of a command for it. Call `prepare` next."""
        cls = self._kept.get(name) or self._classes.get(class_name)
        if cls is not None and name not in self._session.catalog.objects:
            with suppress(Exception):  # `prepare` reports the failure of a constructor
                image = tuple(CommandMachine(cls, is_verified=False).snapshot())
                operations: list[object] = [Open(name, describe_program(cls), False, image)]
                opened = self._objects.by_name.get(name)
                if opened is None or opened.has_ended:  # or this could undo its registration
                    operations.append(Close(name))
                self._session.submit(tuple(map(encode_operation, operations)), lambda _: None)
                if name not in self._starting:
                    self._session.joining.add(name)

    # -- failures ----------------------------------------------------------------------------------

    def _on_started(self, name: bytes, task: asyncio.Task[Handle[Any]]) -> None:
        error = None if task.cancelled() else task.exception()
        self._session.joining.discard(name)
        self._session.refused.discard(name)
        if isinstance(error, ObjectDeleted):
            self._retry(name)
            return
        if error is None or not self._is_wanted(name):
            self._allow_attempt(name)
            return
        if self.failures.get(name) != _describe(error):
            trace = None if isinstance(error, UnisonoError) else error
            LOG.error("Cannot host object %s: %s", _label(name), _describe(error), exc_info=trace)
        if self._session.error is None:  # otherwise the disk is at fault
            self.unopenable.add(name)
        self._record_failure(name, error)
        task.get_loop().call_later(REOPEN_SECONDS, self._allow_attempt, name)

    def _on_ended(self, name: bytes, opened: OpenObject, _task: object) -> None:
        self._watched.discard(opened)
        failure = opened.ready.result().failure
        self.failure_count += failure is not None
        has_class = name in self._kept or opened.cls in self._classes.values()
        if failure and has_class and self._is_wanted(name) and self.find(name) is None:
            self._record_failure(name, failure)

    def _is_wanted(self, name: bytes) -> bool:
        target = self._session.catalog.objects.running.get(name)
        stored = target.state.program.name if target and target.history else ""
        # After a deletion, the name may belong to an object of another type.
        exists = (
            name in self._pinned or stored in self._classes or (stored != "" and name in self._kept)
        )
        return exists and not (self._is_closed or self._session.has_ended)

    def _record_failure(self, name: bytes, error: BaseException) -> None:
        self.failures[name] = _describe(error)
        self.on_failures_changed()
        loop, seconds = asyncio.get_running_loop(), REOPEN_SECONDS
        if last := self._retries.get(name):
            last.timer.cancel()
            if loop.time() < last.timer.when() + RETRY_SECONDS_MAX:
                seconds = min(2 * last.seconds, RETRY_SECONDS_MAX)
        self._retries[name] = _Retry(loop.call_later(seconds, self._retry, name), seconds)

    def _retry(self, name: bytes) -> None:
        """Rebuild an object, unless the application has opened it and may try another class."""
        self._allow_attempt(name)
        if not self._is_wanted(name):
            self._clear_failure(name)
        elif name in self._pinned:
            self.prepare(name, "")
        elif name not in self._kept:
            self._host_stored(name)

    def _allow_attempt(self, name: bytes) -> None:
        if name in self._starting and self._starting[name].done():
            del self._starting[name]

    def _on_deleted(self, name: bytes) -> None:
        self._clear_failure(name)
        self.missed_at.pop(name, None)
        if name in self._pinned:
            asyncio.get_running_loop().call_soon(self._retry, name)
        elif name in self._kept:
            self._deleted[name] = None
            if len(self._deleted) > DELETED_KEPT_MAX:
                oldest = next(iter(self._deleted))
                del self._deleted[oldest], self._kept[oldest]

    def _clear_failure(self, name: bytes) -> None:
        self._allow_attempt(name)
        if self.failures.pop(name, None) is not None:
            self.on_failures_changed()
        self.unopenable.discard(name)
        if retry := self._retries.pop(name, None):
            retry.timer.cancel()

    # -- stored objects ----------------------------------------------------------------------------

    def _host_all(self) -> None:
        if self._classes:
            call_in_slices(self._host_stored, self._session.catalog.objects.running)

    def _on_opened(self, name: bytes) -> None:
        if name in self._deleted:
            del self._deleted[name]
            stored = self._session.catalog.objects[name].state.program
            if stored.name != self._kept[name]._stored_name:
                del self._kept[name]
        if self._classes and self._session.is_synced:
            self._host_stored(name)

    def _host_stored(self, name: bytes) -> None:
        target = self._session.catalog.objects.running.get(name)
        if target is None or target.state.is_builtin or self._is_closed or name in self._starting:
            return
        is_open = name in self._objects.by_name and not self._objects.by_name[name].has_ended
        if not is_open:
            self.prepare(name, target.state.program.name)

    async def close(self) -> None:
        """Close all replicas, which leaves images that any later release can open."""
        self._is_closed = True
        for retry in self._retries.values():
            retry.timer.cancel()
        await self._objects.close()


def _label(name: bytes) -> str:
    return repr(name.decode(errors="backslashreplace"))


def _describe(error: BaseException) -> str:
    text = str(error) if isinstance(error, UnisonoError) else repr(error)
    return text[:REASON_CHARS_MAX].encode(errors="backslashreplace").decode()
