"""A replica of one object in this process, as run by a host or a mirror."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, Generic, TypeVar
from weakref import WeakSet

from unisono._base.errors import (
    CommitUnknown,
    Diverged,
    ObjectDeleted,
    PermissionDenied,
    QuotaExceeded,
    UnisonoError,
    UsageError,
)
from unisono._base.values import Gap, Ring, View
from unisono.replicated._client.auditor import Auditor
from unisono.replicated._client.batcher import Batcher, fail_all, raise_in
from unisono.replicated._client.change_stream import ChangeStream
from unisono.replicated._client.session import CLOSED, LOG, Session
from unisono.replicated._log.events import Synced, Waiting
from unisono.replicated._log.pacing import run_in_slices
from unisono.replicated._state.builtin_types import list_commands
from unisono.replicated._state.calls import Call
from unisono.replicated._state.catalog import is_builtin
from unisono.replicated._state.catalog_object import CatalogObject, describe_deletion
from unisono.replicated._state.class_tickets import Ticket
from unisono.replicated._state.command_machine import CommandMachine
from unisono.replicated._state.operations import (
    Close,
    Open,
    Override,
    RequestImage,
    encode_operation,
)
from unisono.replicated._state.program import decode_program, describe_program
from unisono.replicated._state.replicated_object import (
    QUOTA_MESSAGE,
    Change,
    Replicated,
)

S = TypeVar("S", bound=Replicated)

IMAGE_REQUESTS_MAX: Final = 3
IMAGE_POLL_SECONDS: Final = 0.05
IMAGE_IDLE_POLLS_MAX: Final = 20
"""How long to wait for an image of an object that no other process has open."""
CLOSE_SECONDS_MAX: Final = 2.0
"""How long closing waits for pending commands and for the final image."""


class Handle(Generic[S]):
    """An open object's link to the cluster. It implements `replicated_object.Driver`."""

    def __init__(self, session: Session, name: bytes, cls: type[S]) -> None:
        self.ended = asyncio.Event()
        self.on_end: Callable[[], object] = lambda: None
        self.error: BaseException | None = None
        """The reason why calls are rejected, if they are."""
        self.failure: Exception | None = None
        """Why the replica has ended, if its class or its state is at fault."""
        self.submit: Callable[[str, tuple[Any, ...]], Call[Any]]
        self.session = session
        self._name = name
        self._label = repr(name.decode(errors="backslashreplace"))
        self._cls = cls
        self._program = describe_program(cls)
        self._target: CatalogObject | None = None
        self._machine: CommandMachine[S] | None = None
        self._batcher: Batcher | None = None
        self._auditor: Auditor | None = None
        self._has_registered = False
        self._is_registering = False
        self._conditions: list[tuple[Callable[[], Any], asyncio.Future[Any]]] = []
        self._readers: WeakSet[ChangeStream] = WeakSet()

    # -- opening -----------------------------------------------------------------------------------

    async def open(self, *, verify_replay: bool) -> S:
        """Create or join the object, and return it once it is up to date."""
        session = self.session
        session.subscribe(self)
        if not is_builtin(self._cls):
            await session.catch_up()
        while (target := await self._prepare(verify_replay=verify_replay)) is None:
            pass
        opened = self._connect(target)
        if self._auditor is not None and not self._has_older_holders(target):
            await self._auditor.wait_for_image()  # holders may never stay long enough otherwise
        return opened

    async def _prepare(self, *, verify_replay: bool) -> CatalogObject | None:
        """Take the next step of opening, and return the object if none is left.

        Other processes act between the steps, which can undo an earlier one.
        """
        self._raise_if_refused()
        target = self.session.catalog.objects.get(self._name)
        if target is None and self._name in self.session.joining:
            raise describe_deletion(self._name)
        if self.session.is_read_only:
            return await self._prepare_reader(target)
        if target is not None and target.observer is not self and self._may_replay(target):
            await self._attach(target, verify_replay=verify_replay)
        elif target is None or not self._is_holder:
            self._has_registered = True
            await self._commit_step(self._encode_open())
        elif target.machine is None or not target.machine.forked_by:
            return target
        elif self._has_older_holders(target):
            target.detach(self.session.client)  # their state prevails
        else:
            await self._commit_step(encode_operation(Override(self._name)))
        return None

    async def _prepare_reader(self, target: CatalogObject | None) -> CatalogObject | None:
        if target is None:
            problem = "it does not exist, and creating it needs write permission"
            raise PermissionDenied(f"cannot open {self._label}: {problem}")
        if target.observer is self:
            return target
        await self._replay(target, None)
        return None

    async def _commit_step(self, operation: bytes) -> None:
        with suppress(CommitUnknown):  # `_prepare` repeats it if necessary
            await self.session.commit(operation)

    def _may_replay(self, target: CatalogObject) -> bool:
        """Return False if this process has to become a holder first.

        Replay normally comes first, so that a release that fails at it does not upgrade the object.
        But other holders keep using the commands that this release lacks until it has registered.
        """
        if self._is_holder:
            return True
        unknown = {*(target.state.enabled or ())} - decode_program(self._program).commands.keys()
        return not (unknown and self._has_older_holders(target))

    @property
    def _is_holder(self) -> bool:
        target, client = self.session.catalog.objects.get(self._name), self.session.client
        if target is None:
            return False
        return self._has_registered and target.state.holders.get(client) == self._program

    def _raise_if_refused(self) -> None:
        self.raise_if_failed()
        if self._name in self.session.refused:
            self.session.refused.remove(self._name)
            raise QuotaExceeded(f"cannot open {self._label}: {QUOTA_MESSAGE}")
        level, name = self.session.catalog.level, self._cls._stored_name
        if level and is_builtin(self._cls) and not list_commands(name, level):
            raise UsageError(
                f"cannot open {self._label}: the cluster's format level {level} has no {name}: "
                "upgrade all members, and run `unisono admin raise-level`"
            )
        target = self.session.catalog.objects.get(self._name)
        if target is None:
            return
        if reason := target.state.find_refusal(
            self._program, is_builtin=is_builtin(self._cls), client=self.session.client
        ):
            raise UsageError(f"cannot open {self._label}: {reason}")

    def _encode_open(self) -> bytes:
        image: tuple[bytes, ...] = ()
        if not is_builtin(self._cls) and self._name not in self.session.catalog.objects:
            machine = CommandMachine(self._cls, is_verified=False)
            image = tuple(machine.snapshot())
        return encode_operation(Open(self._name, self._program, is_builtin(self._cls), image))

    async def _attach(self, target: CatalogObject, *, verify_replay: bool) -> None:
        """Rebuild the object, from a later image if need be."""
        for _ in range(IMAGE_REQUESTS_MAX):
            try:
                await self._replay(target, None)
            except (Diverged, UsageError):
                if not await self._request_image(target):
                    break
            else:
                return
        mismatches: list[Diverged] = []
        is_strict = verify_replay or self._has_older_holders(target)
        await self._replay(target, None if is_strict else mismatches.append)
        if mismatches and target.machine is not None:
            LOG.warning("Opening %s although %s", self._label, mismatches[0])
            target.machine.forked_by = self.session.client

    async def _replay(
        self, target: CatalogObject, on_mismatch: Callable[[Diverged], object] | None
    ) -> None:
        await run_in_slices(target.attach(self._cls, self, on_mismatch))
        self._target = target

    def _has_older_holders(self, target: CatalogObject) -> bool:
        return self.session.catalog.has_older_holders(target, self.session.client)

    async def _request_image(self, target: CatalogObject) -> bool:
        """Ask the other members for a later image. Return False if none of them answers."""
        assert target.history is not None
        request = RequestImage(self._name, target.history.position)
        await self._commit_step(encode_operation(request))
        idle_polls, progress = 0, target.state.image_bytes
        while target.state.is_image_requested:
            if self._has_older_holders(target) or progress != target.state.image_bytes:
                idle_polls, progress = 0, target.state.image_bytes
            elif idle_polls >= IMAGE_IDLE_POLLS_MAX:
                return False
            idle_polls += 1
            await asyncio.sleep(IMAGE_POLL_SECONDS)
        return True

    def _connect(self, target: CatalogObject) -> S:
        assert target.machine is not None
        self._machine = machine = target.machine
        self._batcher = Batcher(self.session, self._name, machine)
        self.submit = self._batcher.submit
        if target.history is not None and not self.session.is_read_only:
            self._auditor = Auditor(self.session, target, self.wait_until)
        machine.object._link.driver = self
        self.on_status()
        opened: S = machine.object
        return opened

    # -- closing and failure -----------------------------------------------------------------------

    async def settle(self) -> None:
        """Finish pending commands, and leave an image that any later release can open."""
        if self._batcher is None or not self.is_synced or self.session.lacks_majority:
            return
        with suppress(TimeoutError, UnisonoError):
            async with asyncio.timeout(CLOSE_SECONDS_MAX):
                await self._batcher.drain()
                if self._auditor is not None:
                    await self._auditor.finish()

    def end(self, failure: BaseException | None = None) -> None:
        """Close the handle. Further calls raise `failure`, if there is one."""
        if self.ended.is_set():
            return
        self.ended.set()
        session = self.session
        session.unsubscribe(self)
        if self._auditor is not None:
            self._auditor.stop()
        if self._target is not None and self._target.observer is self:
            self._target.detach(session.client)
        may_hold = self._has_registered or self._batcher is not None
        if may_hold and not (session.is_stopping or session.is_read_only):
            session.submit((encode_operation(Close(self._name)),), lambda _: None)
        self._reject(failure or UsageError(CLOSED))
        self.on_end()

    def _reject(self, error: BaseException) -> None:
        self.error = error
        if self._batcher is not None:
            self._batcher.reject(error)
        fail_all([future for _, future in self._conditions], error)
        for reader in self._readers:
            reader.end(error)

    def disown(self) -> None:
        """Reject further calls in a forked child."""
        message = "the object belongs to the parent process: open it again after fork()"
        self.error = UsageError(message)
        if self._batcher is not None:
            self._batcher.error = self.error

    def raise_if_failed(self) -> None:
        """Raise the reason why the replica cannot be used, if there is one."""
        if self.error is not None:
            raise self.error.with_traceback(None)

    # -- notifications -----------------------------------------------------------------------------

    def on_failed(self, error: Exception) -> None:
        """Close the handle because the object's machine has failed, unless it is still opening."""
        if self._batcher is not None:
            (self.end if isinstance(error, ObjectDeleted) else self._fail)(error)

    def _fail(self, error: Exception) -> None:
        self.failure = error
        LOG.error("Object %s has failed in this process: %s", self._label, error)
        self.end(error)

    def on_event(self, event: View | Ring | Gap | Synced | Waiting) -> None:
        """Resume any duty that was waiting for the replica to be in sync."""
        self.on_applied()

    def on_status(self) -> None:
        """Follow the health of the session."""
        session, batcher = self.session, self._batcher
        if self.ended.is_set():
            return
        if session.has_ended or (session.error is not None and batcher is None):
            self.end(session.error if session.has_failed else None)
        elif session.error is not None:
            if self.error is None:
                # The other holders must not wait for this one's votes and images.
                self._submit_registration(encode_operation(Close(self._name)))
            self._reject(session.error)
        elif batcher is not None and self._machine is not None and session.is_synced:
            if self.error is not None:  # the disk has recovered, and the replica has caught up
                self.error = batcher.error = None
            self._register_again()
        self.on_applied()

    def _register_again(self) -> None:
        """Rejoin the holders after an absence, unless the object was upgraded in the meantime."""
        if self._is_holder or self._is_registering or not self.is_synced:
            return
        try:
            self._raise_if_refused()
        except (QuotaExceeded, UsageError) as error:
            self._fail(error)
        else:
            self._submit_registration(self._encode_open())

    def _submit_registration(self, operation: bytes) -> None:
        if not (self.session.is_stopping or self.session.is_read_only):
            self._is_registering = True
            self.session.submit((operation,), self._on_registered)

    def _on_registered(self, _unknown: CommitUnknown | None) -> None:
        self._is_registering = False
        self._register_again()

    def on_applied(self) -> None:
        """Evaluate the conditions that tasks are waiting for."""
        if self._auditor is not None:
            self._auditor.poll()
        for condition, future in self._conditions:
            if future.done():
                continue
            try:
                if found := condition():
                    future.set_result(found)
            except Exception as error:  # noqa: BLE001  # re-raised in the waiter
                raise_in(future, error)

    # -- reading -----------------------------------------------------------------------------------

    @property
    def is_synced(self) -> bool:
        """Whether the replica is healthy and takes part in a view."""
        return self.error is None and self.session.is_synced

    @property
    def machine(self) -> CommandMachine[S]:
        """The machine, once the object is open."""
        assert self._machine is not None
        return self._machine

    @property
    def is_verified(self) -> bool:
        """Whether the holders have agreed on the effects of all commands so far."""
        assert self._target is not None
        return self._target.state.verified >= self._target.state.written

    @property
    def may_be_outvoted(self) -> bool:
        """Whether another member could still dispute the effects of some commands."""
        return len(self.session.catalog.participants) > 1 and not self.is_verified

    def can_redeem(self, ticket: Ticket) -> bool:
        """Return True if the replica is healthy and has executed a call."""
        catalog = self.session.catalog
        is_same_log = ticket.lineage == catalog.token_base and self._name in catalog.objects
        return self.error is None and is_same_log and ticket.position <= self.machine.position

    async def catch_up(self) -> None:
        """Wait until the replica has applied, and verified, all commands committed so far."""
        assert self._batcher is not None
        await self._batcher.barrier()
        await self.verify()

    async def verify(self) -> None:
        """Wait for the verdict on the commands applied so far. Raises Diverged if it differs."""
        self.raise_if_failed()
        if self._auditor is not None and not self.is_verified:
            await self._auditor.verify()

    async def wait_until(self, condition: Callable[[], Any]) -> Any:
        """Wait until `condition()` is true for the local replica, and return its value."""
        self.raise_if_failed()
        if found := condition():
            return found
        entry = condition, asyncio.get_running_loop().create_future()
        self._conditions.append(entry)
        try:
            return await entry[1]
        finally:
            self._conditions.remove(entry)

    def changes(self) -> ChangeStream:
        """Return an iterator over the commands applied from now on."""
        self.raise_if_failed()
        assert self._machine is not None
        reader = ChangeStream()
        self._readers.add(reader)
        self._machine.on_changes = self._on_changes
        return reader

    def _on_changes(self, changes: list[Change]) -> None:
        for reader in self._readers:
            reader.add(changes)
        if not self._readers and self._machine is not None:
            self._machine.on_changes = None
