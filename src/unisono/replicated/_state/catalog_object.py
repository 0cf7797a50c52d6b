"""One object of a catalog.

Every member executes the built-in types. For a user class, every member keeps a `History`, and only
a process that has opened the object also runs a machine. Snapshots contain the history rather than
the machine, so a replica that has diverged remains a valid voter and donor.
"""

from collections.abc import Callable, Iterator, Set
from contextlib import suppress
from typing import Any, Final, Protocol

from msgspec import msgpack

from unisono._base.errors import Diverged, ObjectDeleted, WireError
from unisono.replicated._limits import OBJECT_BYTES, PACKED_BYTES_MAX
from unisono.replicated._log.protocol.log import Entry
from unisono.replicated._log.protocol.snapshot import RecordAssembler
from unisono.replicated._state.command_machine import CommandMachine
from unisono.replicated._state.history import Calls, Departure, History, Step
from unisono.replicated._state.leases import is_remote
from unisono.replicated._state.object_state import ObjectState
from unisono.replicated._state.operations import Batch, ImageChunk
from unisono.replicated._state.replicated_object import Replicated

STEP_OVERHEAD_BYTES: Final = 400
"""The approximate memory that a step occupies besides its commands."""


class Observer(Protocol):
    """The local handle on an object."""

    def on_applied(self) -> None:
        """Handle a change of the object or of its bookkeeping."""

    def on_failed(self, error: Exception) -> None:
        """Handle the failure of the local machine, which has been detached."""


class _Upload:
    def __init__(self) -> None:
        self.records: list[bytes] = []
        self.assembler = RecordAssembler()


class CatalogObject:
    """An object's bookkeeping, together with its machine, its history or both."""

    def __init__(
        self, state: ObjectState, machine: CommandMachine[Any] | None, history: History | None
    ) -> None:
        self.state = state
        self.machine = machine
        self.history = history
        self.observer: Observer | None = None
        self.replacements = 0
        """How often the state has been replaced by a state transfer."""
        self.replayed: CommandMachine[Any] | None = None
        """A machine that has replayed `history` while it was arriving in a state transfer."""
        self.charged_bytes = 0
        """The size with which the catalog has last counted this object."""
        self.awaited = 0
        """The highest position for whose verdict a caller is known to wait."""
        self.is_held = False
        """Whether its name is in `ObjectTable.held`."""
        self._uploads: dict[bytes, _Upload] = {}
        """Incomplete images. Snapshots omit them, since missing one only keeps a history longer."""

    def measure(self) -> int:
        """Return the approximate memory of the object, which is the same on every member."""
        state = self.state
        footprint, size = state.footprint, state.program_bytes
        size += OBJECT_BYTES + 2 * len(state.name)
        if self.history is not None:
            return size + footprint.image_bytes + footprint.step_bytes + footprint.upload_bytes
        assert self.machine is not None
        return size + self.machine.measure()

    @property
    def is_passive(self) -> bool:
        """Whether this is a built-in object whose machine no handle or clock refers to."""
        state, machine = self.state, self.machine
        if machine is None or self.history is not None:
            return False
        has_timers = vars(machine.object).get("_key_timers")
        return not (has_timers or state.holders or state.writers)

    @property
    def is_packable(self) -> bool:
        """Whether the object may be kept in encoded form. All members agree on that."""
        return self.is_passive and self.charged_bytes + self.state.history_bytes <= PACKED_BYTES_MAX

    def count_change(self) -> None:
        """Record an operation or a view, of which mirrors have to learn."""
        if self.history is not None:
            self.state.changes += 1

    def claim_reserve(self, size: int) -> bool:
        """Return True if `size` more bytes fit at the quota. May ask for an image."""
        state, growth = self.state, STEP_OVERHEAD_BYTES + size
        if self.history is None:
            return True
        is_first = not state.footprint.ceiling
        fits = state.footprint.fits_reserve(state.program_bytes, growth)
        if is_first or not fits:
            state.is_image_requested |= state.written > state.published
        return fits

    # -- operations --------------------------------------------------------------------------------

    def execute(self, step: Step | None) -> None:
        """Add a step to the history, and run it if there is a machine."""
        if step is None:
            return
        if self.history is None:
            assert self.machine is not None
            self.machine.execute(step)
            return
        self.history.steps.append(step)
        self.state.step_bytes += STEP_OVERHEAD_BYTES
        size = len(step.batch.runs) if type(step) is Calls else len(msgpack.encode(step))
        self.state.footprint.add_step(step.position, STEP_OVERHEAD_BYTES + size)
        if self.machine is not None:
            try:
                self.machine.execute(step)
            except Exception as error:  # noqa: BLE001  # the other objects are not affected
                self.fail(error)

    def run_batch(self, entry: Entry, batch: Batch, token_base: int, *, is_full: bool) -> None:
        """Execute a batch, unless it is meant for another version of the class."""
        state = self.state
        if batch.version != state.program.version:
            return
        if is_full and not self.claim_reserve(len(batch.runs)):
            return
        is_session = is_remote(entry.client)
        if not is_session and entry.client not in state.writers:
            state.writers.append(entry.client)
        state.position = state.written = state.position + 1
        state.step_bytes += len(batch.runs)
        writer = entry.sender[0], entry.sender[1]  # commands may store it, so it must be plain
        head = state.position, entry.index, token_base, writer, entry.client
        self.execute(Calls(*head, batch, is_full, is_session))

    def remove(self, clients: Set[bytes], index: int, token_base: int) -> None:
        """Remove `clients` from the holders and the writers."""
        state = self.state
        self._uploads = {key: each for key, each in self._uploads.items() if key not in clients}
        for client in clients:
            state.footprint.uploads.pop(client, None)
        if not clients.isdisjoint(state.holders):
            state.holders = {key: each for key, each in state.holders.items() if key not in clients}
            state.measure_programs()
            self.execute(state.update_enabled())
        if not clients.isdisjoint(state.writers):
            state.writers = [client for client in state.writers if client not in clients]
            self.execute(Departure(state.advance(), index, token_base, tuple(state.writers)))

    def add_chunk(self, client: bytes, chunk: ImageChunk, *, is_full: bool) -> None:
        """Collect a published image, and adopt it once it is complete. Raises WireError."""
        state = self.state
        if self.history is None or chunk.position > state.position:
            return
        if state.origin and chunk.position < state.origin:  # it is of a deleted predecessor
            return
        if not chunk.data:
            state.is_image_requested, state.step_bytes = False, 0
            state.published = chunk.position
        elif chunk.number:
            state.image_bytes += len(chunk.data)
        else:
            state.image_bytes = len(chunk.data)
            self._uploads[client] = _Upload()
        upload = self._uploads.pop(client, None)
        progress = state.footprint.add_chunk(client, chunk, is_full=is_full)
        if progress is None:
            return
        if chunk.data and upload is not None:
            upload.records += upload.assembler.feed(chunk.data)
            self._uploads[client] = upload
        elif not chunk.data:
            if progress.missing or progress.length:
                raise WireError("an object image ends in the middle of a record")
            state.footprint.adopt(progress)
            if upload is not None and chunk.position >= self.history.position:
                self.history = self.history.with_image(chunk.position, upload.records)

    # -- the local machine -------------------------------------------------------------------------

    def attach(
        self,
        cls: type[Replicated],
        observer: Observer,
        on_mismatch: Callable[[Diverged], object] | None = None,
    ) -> Iterator[None]:
        """Start a machine for a user class, yielding so that the caller can do other work.

        Args:
            cls: The object's class.
            observer: The handle to notify from then on.
            on_mismatch: If given, it is called instead of raising Diverged.

        Raises:
            Diverged: If the replay has other effects than those recorded.
            UsageError: If the history has a command that `cls` lacks or declares differently.
        """
        history = self.history
        if history is not None:
            machine = CommandMachine(cls, is_verified=True)
            yield from _replay(history, machine, on_mismatch)
            self.machine = machine if history is self.history else self._rebuild(cls, on_mismatch)
        self.observer = observer

    def detach(self, client: bytes) -> None:
        """Stop the machine that `client` runs for a user class.

        Its state becomes the image if it is verified, or if no other holder could contradict it.
        A state that contradicts the history needs a `Fork` first.
        """
        machine, state, self.observer = self.machine, self.state, None
        if machine is None:
            return
        machine.on_changes = None
        if self.history is not None:
            self.machine = None
            is_alone = [*state.holders] == [client] and not state.votes
            if (is_alone or state.position == state.verified) and not machine.forked_by:
                with suppress(Exception):  # an image that fails would stop the next checkpoint
                    machine.snapshot()
                    self.history = History(machine.position, machine.snapshot)

    def fail(self, error: Exception) -> None:
        """Discard the machine and tell the observer why."""
        observer, self.observer, self.machine = self.observer, None, None
        if observer is not None:
            observer.on_failed(error)

    def retire(self, error: Exception) -> None:
        """Fail an object that has left the catalog, and release a handle that awaits an image."""
        self.state.holders, self.state.is_image_requested = {}, False
        self.fail(error)

    def _rebuild(
        self, cls: type[Replicated], on_mismatch: Callable[[Diverged], object] | None = None
    ) -> CommandMachine[Any]:
        assert self.history is not None
        machine = CommandMachine(cls, is_verified=True)
        for _ in _replay(self.history, machine, on_mismatch):
            pass
        return machine

    # -- state transfer ----------------------------------------------------------------------------

    def has_class_of(self, other: "CatalogObject") -> bool:
        """Return True if both objects belong to a class of the same name and origin."""
        own, theirs = self.state, other.state
        return (own.program.name, own.is_builtin) == (theirs.program.name, theirs.is_builtin)

    def become(self, other: "CatalogObject") -> None:
        """Take over another replica's state, but keep the object that the application holds."""
        self.state, self.history, self._uploads = other.state, other.history, {}
        self.charged_bytes = other.charged_bytes
        self.replacements += 1
        if self.machine is not None:
            try:
                cls, source = self.machine.cls, other.machine or other.replayed
                self.machine.become(source if source and source.cls is cls else self._rebuild(cls))
            except Exception as error:  # noqa: BLE001  # the other objects are not affected
                self.fail(error)


def describe_deletion(name: bytes) -> ObjectDeleted:
    """Return the error with which the replicas of a deleted object end."""
    return ObjectDeleted(f"object {name.decode(errors='backslashreplace')!r} has been deleted")


def _replay(
    history: History,
    machine: CommandMachine[Any],
    on_mismatch: Callable[[Diverged], object] | None,
) -> Iterator[None]:
    """Bring a new machine up to date, including any steps that are added in the meantime."""
    loader = machine.load()
    for record in history.read_image():
        loader.add(record)
        yield
    for step in history.steps:
        try:
            machine.execute(step)
        except Diverged as error:
            if on_mismatch is None:
                raise
            on_mismatch(error)
        yield
