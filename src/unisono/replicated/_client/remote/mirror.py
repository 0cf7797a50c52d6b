"""The session of a client's mirror, which follows one object with long polls."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from msgspec import msgpack

from unisono._base.errors import CommitUnknown, LeaseLost, StorageError, Unavailable
from unisono._os.entropy import random_bytes
from unisono.replicated._client.class_calls import KIND
from unisono.replicated._client.deadlines import context_without_deadline
from unisono.replicated._client.session import LOG, Session
from unisono.replicated._log.pacing import run_in_slices
from unisono.replicated._log.protocol.client import CommitCallback
from unisono.replicated._state.catalog import Catalog
from unisono.replicated._state.catalog_object import CatalogObject, describe_deletion
from unisono.replicated._state.catalog_snapshot import Replay
from unisono.replicated._state.class_feed import Cursor, ImageCursor, Page
from unisono.replicated._state.class_requests import SECRET_BYTES, derive_holder
from unisono.replicated._state.history import History, Step, Verdict
from unisono.replicated._state.object_state import ObjectState
from unisono.replicated._state.operations import Close, encode_operation

if TYPE_CHECKING:
    from unisono._base.holds import Hold
    from unisono.replicated._client.aio.session import Session as ClientSession

RETRY_SECONDS: Final = 0.1
RECHECK_SECONDS: Final = 1.0
_decode_page: Final = msgpack.Decoder(Page).decode
_REPLACED: Final = "the cluster's data has been replaced"


class MirrorSession(Session):
    """Keeps a catalog with one object up to date, and sends its holder's votes and images."""

    def __init__(self, connection: ClientSession, name: str) -> None:
        self._secret = random_bytes(SECRET_BYTES)
        super().__init__(Catalog(), derive_holder(self._secret), self._submit)
        self.needs_history = True
        """Whether the object is still being opened, and so may have to be replayed."""
        self._connection = connection
        self._name, self._key = name, name.encode()
        self._cursor = Cursor()
        self._mark = -1, -1
        """The lineage and the number of changes that `catalog` reflects."""
        self._former_lineage = -1
        self._incoming: History | None = None
        """A history that replaces the object's once it is complete."""
        self._lost: CatalogObject | None = None
        """The object that the application holds, while the cluster no longer has it."""
        self._advanced = asyncio.Event()
        self._hold: Hold | None = None
        self._holding = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()
        self._spawn(self._follow())

    @property
    def is_synced(self) -> bool:
        """Whether operations can be submitted. They wait for the connection if necessary."""
        return not self.has_ended

    @property
    def lacks_majority(self) -> bool:
        """Whether the client has no member that can commit operations."""
        return not self._connection.is_synced

    @property
    def is_full(self) -> bool:
        """Always False, since a holder has only a few operations in flight."""
        return False

    @property
    def is_stopping(self) -> bool:
        """Whether the session has ended."""
        return self.has_ended

    def explain_unavailability(self) -> str:
        """Return what is wrong with each member, or an empty string if one can be used."""
        return self._connection.explain_unavailability()

    async def close(self) -> None:
        """Stop following the object, and leave its holders."""
        self._end(self._closed)
        for task in self._tasks:
            task.cancel()
        hold, self._hold = self._hold, None
        if hold is not None:
            close = self._secret, encode_operation(Close(self._key))
            done = self._connection.clean_up(KIND, self._name, "control", close, lease=hold.lease)
            hold.release()
            await self._connection.settle(done)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work, context=context_without_deadline())
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and isinstance(error := task.exception(), Exception):
            self._end(error)

    # -- operations --------------------------------------------------------------------------------

    def read(self, callback: CommitCallback) -> None:
        """Call `callback` once everything that has been committed anywhere has run here."""
        self._submit((b"",), callback)

    def _submit(self, operations: tuple[bytes, ...], callback: CommitCallback) -> None:
        (operation,) = operations
        self._spawn(self._commit(operation, callback))

    async def _commit(self, operation: bytes, callback: CommitCallback) -> None:
        try:
            mark = await (self._control(operation) if operation else self._ask("mark"))
            while not await self._sees_object(*mark):
                mark = await self._ask("mark")
            await self.reach(*mark)
        except (CommitUnknown, LeaseLost, Unavailable) as error:
            await asyncio.sleep(RETRY_SECONDS)
            callback(CommitUnknown(str(error)))
        else:
            callback(None)

    async def _sees_object(self, lineage: int, changes: int) -> bool:
        """Return False if the object of a mark may have been deleted before any page showed it."""
        if changes and self._key not in self.catalog.objects and lineage != self._former_lineage:
            with suppress(TimeoutError):
                async with asyncio.timeout(RECHECK_SECONDS):
                    await self._advanced.wait()
            return self.has_ended or self._key in self.catalog.objects
        return True

    async def _control(self, operation: bytes) -> Any:
        async with self._holding:
            if self._hold is None or self._hold.loss:
                if self._hold is not None:
                    self._hold.release()
                self._hold = await self._connection.hold(self._on_loss, waits=True)
        return await self._connection.command(
            KIND,
            self._name,
            "control",
            (self._secret, operation),
            alone=True,
            lease=self._hold.lease,
            is_fenced=False,
            waits=True,
        )

    def _on_loss(self, _reason: str) -> None:
        if self._hold is not None and self._hold.loss:
            self._hold.release()

    async def reach(self, lineage: int, changes: int) -> None:
        """Wait until the catalog reflects a member's mark. Raises Unavailable if it never will."""
        while self._mark[0] != lineage or self._mark[1] < changes:
            if self.error is not None:
                raise self.error.with_traceback(None)
            if lineage == self._former_lineage:
                raise Unavailable(_REPLACED)
            await self._advanced.wait()

    def _on_status(self) -> None:
        self._advanced.set()
        self._advanced.clear()
        super()._on_status()

    # -- following ---------------------------------------------------------------------------------

    async def _ask(self, method: str, *arguments: Any) -> Any:
        while True:
            with suppress(Unavailable, StorageError):
                return await self._connection.read(KIND, self._name, method, arguments, waits=True)
            await asyncio.sleep(RETRY_SECONDS)

    async def _follow(self) -> None:
        while True:
            if not self.needs_history and self._incoming is None:
                self._cursor.image_position = None
            answer = await self._ask("follow", self.client, msgpack.encode(self._cursor))
            page = _decode_page(answer)
            if page.image is not None:
                await self._download(page.lineage, *page.image)
                continue
            await run_in_slices(map(self._apply, page.steps))
            if page.is_last:
                await self._finish(page)

    async def _download(self, lineage: int, image: bytes, position: int) -> None:
        """Load an image, or give up if the member no longer has it."""
        records: list[bytes] = []
        record = bytearray()
        while True:
            cursor = ImageCursor(image, len(records), len(record))
            is_current, part = await self._ask("image", msgpack.encode(cursor))
            if not is_current:
                return
            if part is None:
                break
            record += part[0]
            if part[1]:
                records.append(bytes(record))
                record.clear()
        self._incoming = History.from_records(position, records)
        self._cursor = Cursor(lineage, -1, position, -1, position)

    def _apply(self, step: Step) -> None:
        if type(step) is Verdict:
            self._cursor.verified = step.position
        else:
            self._cursor.position = step.position
        if self._incoming is not None:
            self._incoming.steps.append(step)
            return
        target = self.catalog.objects[self._key]
        target.execute(step)
        # Readers see this step at once, so they have to wait for its verdict too.
        target.state.position = target.state.written = self._cursor.position
        if not self.needs_history and target.history is not None:
            target.history = History.from_records(target.history.position, ())

    async def _finish(self, page: Page) -> None:
        state, incoming, self._incoming = page.state, self._incoming, None
        known = self.catalog.objects.get(self._key) if page.lineage == self._mark[0] else None
        if known is not None and (state is None or state.origin != known.state.origin):
            raise describe_deletion(self._key)
        if state is None:
            self._set_aside()
            self._cursor = Cursor(page.lineage, 0)
        else:
            if incoming is None:
                self.catalog.objects[self._key].state = state
            else:
                await self._install(state, incoming)
            self._cursor.changes, self._cursor.verified = state.changes, state.verified
        self.catalog.participants, self.catalog.leases.token_base = page.participants, page.lineage
        if self._mark[0] != page.lineage:
            self._former_lineage = self._mark[0]
        self._mark = page.lineage, self._cursor.changes
        self._on_status()

    def _set_aside(self) -> None:
        target = self.catalog.objects.pop(self._key, None)
        if target is not None and target.observer is not None:
            LOG.warning("The cluster has lost object %r: starting again", self._name)
            target.state.holders = {}
            self._lost = target

    async def _install(self, state: ObjectState, history: History) -> None:
        successor = CatalogObject(state, None, history)
        target = self.catalog.objects.get(self._key) or self._lost
        if target is not None and not target.has_class_of(successor):
            raise StorageError("the cluster lost the object, and its name has been reused")
        if target is not None:
            if target.machine is not None:
                await run_in_slices(_feed(Replay(successor, target.machine.cls), history))
            target.become(successor)
        self.catalog.objects[self._key], self._lost = target or successor, None


def _feed(replay: Replay, history: History) -> Iterator[None]:
    yield from map(replay.feed, history.read_image())
    yield from map(replay.feed, history.steps)
