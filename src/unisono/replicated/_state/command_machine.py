"""Execution of one object's commands, and images of its state.

A command that raises changes nothing. For a user class, the machine also keeps a digest of each
step's effects until the holders have agreed on them.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache, partial
from typing import Any, Final, Generic, NoReturn, TypeAlias, TypeVar, cast

from unisono._base.errors import Diverged, UsageError, WireError
from unisono.replicated._limits import CLIENT_COMMANDS_PER_BATCH_MAX, COMMANDS_PER_BATCH_MAX
from unisono.replicated._log.protocol.log import ViewRecord
from unisono.replicated._state.command_batch import Run, check_runs, split_run, split_runs
from unisono.replicated._state.history import (
    DIGEST_BYTES,
    Calls,
    Departure,
    Enable,
    Fork,
    Step,
    Verdict,
)
from unisono.replicated._state.leases import NO_LEASES, is_remote
from unisono.replicated._state.memory import measure_growth
from unisono.replicated._state.operations import Tick
from unisono.replicated._state.outcomes import Failure
from unisono.replicated._state.plain_values import (
    ATOMS,
    are_atom_types,
    check_nesting,
    copy_plain,
    decode,
    decode_unchecked,
    digest_trace,
    encode,
    pack,
)
from unisono.replicated._state.program import (
    Parameter,
    decode_program,
    describe_program,
    find_commands,
)
from unisono.replicated._state.replicated_object import (
    TOGETHER_ATTRIBUTE,
    Change,
    CommandContext,
    Replicated,
)
from unisono.replicated._state.results import Results
from unisono.replicated._state.tracked_values import CLOSED_UNDO_LOG, DictImage, TrackedDict
from unisono.replicated._state.user_errors import contain

S = TypeVar("S", bound=Replicated)
_Functions: TypeAlias = dict[str, Callable[..., Any]]

DESCRIPTION_CHARS_MAX: Final = 200
BATCH_GROWTH_BYTES_MAX: Final = 32 * 2**20
"""More than one batch can add to a built-in object."""


class CommandMachine(Generic[S]):
    """One replica of an object."""

    def __init__(self, cls: type[S], *, is_verified: bool) -> None:
        """Create the object. If `is_verified`, its effects are compared with each `Verdict`."""
        self.cls = cls
        try:
            self.object = cls()
        except BaseException as error:  # noqa: BLE001  # only this object fails
            raise contain(error) from error.__cause__
        self.position = 0
        self.results = Results()
        self.leases = NO_LEASES
        """The lease table, which the catalog sets for a built-in type."""
        self.on_changes: Callable[[list[Change]], object] | None = None
        """Called with the successful commands of each batch."""
        self.on_results: set[Callable[[bytes, int, list[Any]], object]] = set()
        """Called with the client, the number and the results of each batch."""
        self.forked_by = b""
        """The client that has accepted this replica's changed effects, until its `Fork` arrives."""
        self.shrunk_at = 0
        """The position of the last batch that has freed memory while the quota was used up."""
        self._is_verified = is_verified
        self._unverified: deque[tuple[int, bytes, Step | None]] = deque()
        """The positions and digests of the steps that await a verdict, and the steps if known."""
        self._initial_attributes = frozenset(vars(self.object))
        self._enabled: dict[str, str] = {}
        """The signatures of the commands that may run."""
        self._commands: dict[str, Callable[..., Any]] = {}
        self._bulk_commands: dict[str, Callable[..., Any]] = {}
        self._link = self.object._link
        self._link.journal.close()

    # -- execution ---------------------------------------------------------------------------------

    def execute(self, step: Step) -> None:
        """Execute the next step. After an exception, the machine is of no further use.

        Raises:
            Diverged: If the step is a verdict that contradicts the effects seen here, or a fork
                from another replica.
            UsageError: If the step has a command that the class lacks or declares differently.
        """
        if type(step) is Verdict:
            self._check(step)
            return
        trace: list[Any] = []
        if type(step) is Calls:
            self._run_batch(step, trace)
        elif type(step) is Departure:
            names = frozenset(client.hex() for client in step.remaining)
            self.run_hook(step.index, step.token_base, trace, lambda obj: obj._on_members(names))
        elif type(step) is Enable:
            self.enable(step.commands)
        self.position = step.position
        if self._is_verified:
            digest = digest_trace(trace).to_bytes(DIGEST_BYTES)
            self._unverified.append((step.position, digest, step))
        if type(step) is Fork:
            self._fork(step)

    def _fork(self, step: Fork) -> None:
        if step.client != self.forked_by:
            raise Diverged(
                f"this replica of {self.cls.__name__} diverged from one that was opened with "
                "verify_replay=False: open the object again, with that argument if it fails"
            )
        self.forked_by = b""

    def start_view(self, index: int, view: ViewRecord) -> None:
        """Pass a view record to the object."""
        token_base = view.configuration.token_base
        self.run_hook(index, token_base, [], lambda obj: obj._on_view(index, view))

    def tick(self, tick: Tick, member: bytes, index: int, token_base: int) -> None:
        """Advance the clock of a `Dict`."""
        target: Any = self.object
        expired: list[Any] = []
        name = member.hex()
        self.run_hook(
            index, token_base, [], lambda _: expired.extend(target._advance_clock(tick, name))
        )
        if expired and self.on_changes is not None:
            self.on_changes([Change("expired", tuple(expired))])

    def measure(self) -> int:
        """Return the approximate memory of a built-in object."""
        return self.cls._measure(vars(self.object)) + self.results.size

    def enable(self, commands: dict[str, tuple[Parameter, ...]]) -> None:
        """Allow only these commands to run."""
        self._enable({name: _format(each) for name, each in commands.items()})

    def _enable(self, signatures: dict[str, str]) -> None:
        methods = tuple(getattr(self.cls, name, None) for name in signatures)
        bind = _bind_commands.__wrapped__ if self._is_verified else _bind_commands
        bound = bind(cast("Any", self.cls), tuple(signatures.items()), methods)
        self._enabled, self._commands, self._bulk_commands = bound

    def run_hook(
        self, index: int, token_base: int, trace: list[Any], hook: Callable[[S], object]
    ) -> None:
        """Let `hook` change the object, as a command could."""
        self._begin(CommandContext((0, 0), "", 0, 0, index, token_base), trace)
        try:
            hook(self.object)
        except BaseException as error:  # noqa: BLE001  # only this object fails
            raise contain(error) from error.__cause__
        finally:
            self._end()

    def _begin(self, context: CommandContext, trace: list[Any]) -> None:
        link = self._link
        link.context, context.leases = context, self.leases
        link.journal.undo, link.journal.trace = [], trace

    def _end(self) -> None:
        link = self._link
        link.journal.undo = CLOSED_UNDO_LOG
        link.context = link.random = None

    def run_commands(self, context: CommandContext, runs: list[Run], trace: list[Any]) -> list[Any]:
        """Execute commands, and return a result or a `Failure` for each."""
        results: list[Any] = []
        self._begin(context, trace)
        try:
            if context.room_bytes is not None and context.room_bytes < BATCH_GROWTH_BYTES_MAX:
                self._run_near_quota(context.room_bytes, runs, trace, results)
                return results
            for name, width, arguments in runs:
                if len(arguments) == width > 0:
                    self._run_each(name, (arguments,), trace, results)
                elif self._must_not_grow or not self._run_in_bulk(name, width, arguments, results):
                    self._run_each(name, split_run(width, arguments), trace, results)
        finally:
            self._end()
        return results

    def _run_near_quota(self, room: int, runs: list[Run], trace: list[Any], out: list[Any]) -> None:
        """Check the quota before each command of a built-in type, as if it had been sent alone."""
        measure = partial(self.cls._measure, vars(self.object))
        context, size_max = self.object._context, measure() + room
        empty = copy_plain(vars(self.object)) if context.creation_bytes else None
        for name, arguments in split_runs(runs):
            context.is_full = measure() >= size_max
            self._run_each(name, [arguments], trace, out)
            if context.creation_bytes and vars(self.object) != empty:
                size_max, context.creation_bytes = size_max - context.creation_bytes, 0

    def _run_batch(self, step: Calls, trace: list[Any]) -> None:
        batch = step.batch
        is_limited = self._is_verified and not step.is_vetted and is_remote(step.client)
        calls_max = CLIENT_COMMANDS_PER_BATCH_MAX if is_limited else COMMANDS_PER_BATCH_MAX
        runs = decode_runs(batch.runs, calls_max)
        context = CommandContext(
            step.writer,
            step.client.hex(),
            batch.time_ns,
            batch.seed,
            step.index,
            step.token_base,
            batch.number,
            step.is_full,
        )
        results = self.run_commands(context, runs, trace)
        self.results.add(step.client, batch.number, batch.received, results)
        for callback in self.on_results.copy():
            callback(step.client, batch.number, results)
        if self.on_changes is not None:
            self.on_changes(
                [
                    Change(name, arguments, copy_plain(result), step.writer)
                    for (name, arguments), result in zip(split_runs(runs), results, strict=True)
                    if type(result) is not Failure
                ]
            )

    @property
    def _must_not_grow(self) -> bool:
        """Whether the running batch is at the quota. Built-in types check that by themselves."""
        return self._is_verified and self.object._context.is_full

    def _check_growth(self) -> None:
        growth = measure_growth(self._link.journal)
        self.object._require_room(growth)
        if growth < 0:
            self.shrunk_at = self.position + 1

    def _run_in_bulk(self, name: str, width: int, arguments: list[Any], results: list[Any]) -> bool:
        """Run many calls as one. Return False if they have to run individually."""
        function, journal = self._bulk_commands.get(name), self._link.journal
        if function is None or not len(arguments) > width > 0:
            return False
        start = len(journal.trace)
        try:
            returned = function(self.object, *(arguments[column::width] for column in range(width)))
        except Exception:  # noqa: BLE001  # the individual call raises it again
            journal.take_back()
            del journal.trace[start:]
            return False
        journal.undo.clear()
        journal.trace += returned or ()
        results += returned or [None] * (len(arguments) // width)
        return True

    def _run_each(
        self, name: str, calls: Iterable[tuple[Any, ...]], trace: list[Any], results: list[Any]
    ) -> None:
        target, journal = self.object, self._link.journal
        function = self._commands.get(name) or self._substitute(name)
        undo, must_not_grow = journal.undo, self._is_verified and self._must_not_grow
        for arguments in calls:
            start = len(trace)
            try:
                result = function(target, *arguments)
                if type(result) not in ATOMS:
                    result = copy_plain(result)
                if must_not_grow:
                    self._check_growth()
                trace.append(result)
            except BaseException as raised:  # noqa: BLE001  # re-raised in the caller
                error = contain(raised)
                journal.take_back()
                del trace[start:]
                trace.append(type(error).__name__)
                if not self._is_verified:  # the frames would keep the whole batch in memory
                    error.__traceback__ = error.__context__ = error.__cause__ = None
                result = Failure(error)
            undo.clear()
            results.append(result)

    def _substitute(self, name: str) -> Callable[..., NoReturn]:
        """Return a stand-in for a disabled command. Raises UsageError if it is enabled."""
        if name not in self._enabled:
            return partial(_refuse, name[:DESCRIPTION_CHARS_MAX])  # each call's error repeats it
        problem = "declares differently" if name in find_commands(self.cls) else "does not have"
        raise UsageError(
            f"the object's history contains the command {self.cls.__name__}.{name}"
            f"({self._enabled[name]}), which this release {problem}: open and close the object "
            "once with the release that wrote it"
        )

    # -- verification ------------------------------------------------------------------------------

    def digests(self, start: int, count: int) -> bytes:
        """Return the digests of up to `count` steps that follow position `start`."""
        end = start + count
        return b"".join(each for position, each, _ in self._unverified if start < position <= end)

    def _check(self, verdict: Verdict) -> None:
        first = verdict.position + 1 - len(verdict.digests) // DIGEST_BYTES
        differing = []
        while self._unverified and self._unverified[0][0] <= verdict.position:
            position, digest, step = self._unverified.popleft()
            offset = (position - first) * DIGEST_BYTES
            if offset >= 0 and digest != verdict.digests[offset : offset + DIGEST_BYTES]:
                differing.append(step)
        if differing:
            raise Diverged(
                f"this replica of {self.cls.__name__} diverged at {_describe(differing[0])}: "
                "commands must be deterministic and have the same effects in every release; use "
                "self.now and self.random, and do not depend on set order or local settings"
            )

    # -- images ------------------------------------------------------------------------------------

    def snapshot(self, *, has_signatures: bool = True) -> Iterator[bytes]:
        """Return an image of the object as of this call, even if it changes afterwards."""
        attributes = vars(self.object)
        dicts = {
            name: DictImage(value)
            for name, value in attributes.items()
            if type(value) is TrackedDict and value
        }
        values = {name: {} if name in dicts else pack(each) for name, each in attributes.items()}
        deleted = sorted(self._initial_attributes - attributes.keys())
        digests = [[position, digest] for position, digest, _ in self._unverified]
        enabled = self._enabled if has_signatures else {}
        head = encode([self.position, values, deleted, enabled, self.results.pack(), digests])
        return _stream_image(head, dicts)

    def load(self) -> "Loader":
        """Return a loader that puts an image into this machine, which must be new."""
        return Loader(self)

    def become(self, other: "CommandMachine[S]") -> None:
        """Take over the state of another machine, but keep the identity of the object."""
        attributes = vars(self.object)
        attributes.clear()
        attributes.update(vars(other.object))
        self._link.journal, self._link.indexes = other._link.journal, other._link.indexes
        self.position, self.results = other.position, other.results
        self.shrunk_at = other.shrunk_at
        self._unverified, self.forked_by = other._unverified, other.forked_by
        self._enable(other._enabled)
        self._report_replacement()

    def _report_replacement(self) -> None:
        if self.on_changes is not None:
            self.on_changes([Change("copied")])


class Loader:
    """Loads an image record by record."""

    def __init__(self, machine: CommandMachine[Any]) -> None:
        self._machine = machine
        self._attributes = vars(machine.object)
        self._journal = machine.object._link.journal
        self._has_head = False

    def add(self, record: bytes) -> None:
        """Load the next record. Raises WireError if it is malformed."""
        try:
            if self._has_head:
                self._add_items(*decode(record))
            else:
                self._add_head(*decode(record))
        except (ValueError, TypeError, LookupError, AttributeError, UsageError) as error:
            raise WireError(f"malformed object image: {error!r}") from error

    def _add_head(
        self,
        position: int,
        values: dict[str, Any],
        deleted: list[str],
        enabled: dict[str, str],
        results: list[Any],
        digests: list[Any],
    ) -> None:
        # Attributes that the image's release did not have keep their values from `__init__`.
        machine, self._has_head = self._machine, True
        for name in deleted:
            self._attributes.pop(name, None)
        for name, value in values.items():
            self._attributes[name] = self._journal.adopt(value, None, (name,))
        machine.position = position
        machine._unverified += ((int(step), bytes(digest), None) for step, digest in digests)
        machine.results.load(results, machine.cls.__module__)
        if enabled:
            machine._enable(enabled)

    def _add_items(self, name: str, keys: list[Any], values: list[Any]) -> None:
        self._attributes[name].load(keys, values)
        if (indexes := self._machine.object._link.indexes) is not None:
            indexes.load(name, keys, values)


def read_attributes(records: Iterable[bytes]) -> dict[str, Any]:
    """Return the attributes in an image as plain values, without the object's class."""
    machine = CommandMachine(Replicated, is_verified=False)
    loader = machine.load()
    for record in records:
        loader.add(record)
    return {name: copy_plain(value) for name, value in vars(machine.object).items()}


def decode_runs(data: bytes, calls_max: int = COMMANDS_PER_BATCH_MAX) -> list[Run]:
    """Decode the commands of a batch. A malformed batch has none, in every replica alike."""
    try:
        runs = check_runs(decode_unchecked(data), calls_max)
        for _, _, arguments in runs:
            if not are_atom_types(map(type, arguments)):
                check_nesting(runs)
                break
    except (WireError, ValueError, TypeError):
        return []
    return runs


def _stream_image(head: bytes, dicts: dict[str, DictImage]) -> Iterator[bytes]:
    yield head
    for name in [*dicts]:
        yield from dicts.pop(name).records(name)


@lru_cache(maxsize=64)
def _bind_commands(
    cls: type[Replicated], signatures: tuple[tuple[str, str], ...], methods: tuple[object, ...]
) -> tuple[dict[str, str], _Functions, _Functions]:
    """Return the tables of a machine's commands, which all objects of a built-in type share."""
    own, enabled = decode_program(describe_program(cls)).commands, dict(signatures)
    commands = {
        name: function
        for name, function in find_commands(cls).items()
        if enabled.get(name) == _format(own[name])
    }
    bulk = {
        name: function
        for name, method in zip(enabled, methods, strict=True)
        if name in commands and (function := getattr(method, TOGETHER_ATTRIBUTE, None))
    }
    return enabled, commands, bulk


@lru_cache(maxsize=64)
def _format(parameters: tuple[Parameter, ...]) -> str:
    return ", ".join(map(str, parameters))


def _refuse(name: str, *_arguments: object) -> NoReturn:
    raise UsageError(
        f"command {name} is not available in all replicas yet: start the new release everywhere "
        "first, and for a built-in type run `unisono admin raise-level`"
    )


def _describe(step: Step | None) -> str:
    if step is None:
        return "a command that preceded its last shutdown"
    if type(step) is not Calls:
        return "a membership change"
    runs = decode_runs(step.batch.runs)
    calls = [*split_runs(runs)]
    if len(calls) == 1:
        ((name, arguments),) = calls
        text = f"the command {name}({', '.join(map(repr, arguments))})"
    else:
        names = ", ".join(dict.fromkeys(name for name, _ in calls))
        text = f"one of {len(calls)} calls of {names}"
    node, process = step.writer
    return f"{text[:DESCRIPTION_CHARS_MAX]}, written by {node}:{process}"
