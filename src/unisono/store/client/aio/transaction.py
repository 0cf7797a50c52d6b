"""`Transaction`, which collects changes to several objects and sends them as one write."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, Final, Literal, NamedTuple, Self, TypeVar, TypeVarTuple, cast, overload

from unisono._base.errors import (
    AlreadyExists,
    CommitUnknown,
    Conflict,
    JobGone,
    SerializationFailure,
    Unavailable,
    UnisonoError,
    UsageError,
    WaitTimedOut,
)
from unisono._base.text import show_value
from unisono._os.callbacks import check_async_callback, check_callback, check_finished
from unisono._os.entropy import random_bytes
from unisono.replication.levels import RAISE_ADVICE
from unisono.store.client import fences
from unisono.store.client.aio import level_6_commits
from unisono.store.client.aio.dictionary import Dict, has_ephemeral_keys
from unisono.store.client.aio.job_queue import KEYED_PUTS, Queue
from unisono.store.client.aio.primitives import IS_BLOCKING, sleep
from unisono.store.client.aio.reservations import Reservation
from unisono.store.client.aio.session import Session
from unisono.store.client.aio.turns import LostAges, Results, Turn
from unisono.store.client.aio.write_backs import WriteBacks
from unisono.store.client.decisions import describe_error, encode_reason
from unisono.store.client.entries import AnyLease, Enqueued, Job, Put
from unisono.store.client.key_buffer import KeyBuffer
from unisono.store.client.remote.requests import WriteDestination
from unisono.store.client.run_values import RUN_VALUES
from unisono.store.limits import OPERATION_BYTES_MAX
from unisono.store.wire.calls import (
    DictCalls,
    KeyChanges,
    KeyRow,
    LeaseCalls,
    QueueCalls,
    ScanPage,
    Step,
    TransactionCalls,
    from_wire,
    make_step,
)
from unisono.store.wire.keys import (
    HEADER,
    HEADER_BYTES,
    Key,
    StoredKey,
    check_prefix,
    decode_key_for_display,
    validate_key,
    validate_number,
)
from unisono.store.wire.permissions import show_name
from unisono.store.wire.plain_values import describe_excess
from unisono.store.wire.transactions import (
    JOB_ENDINGS,
    TURNS_LEVEL,
    Cause,
    CommitRefusal,
    Increment,
    KeyAccess,
    Parts,
    PrefixRead,
    check_counts,
    check_prefixes,
    check_scanned,
    split_steps,
)
from unisono.store.wire.values import K, V

T = TypeVar("T")
Ts = TypeVarTuple("Ts")
PAUSE_SECONDS_MIN: Final = 0.002
PAUSE_SECONDS_MAX: Final = 0.5
"""The range of the longest pause of a call that has no place in line. It doubles with each one."""
LOST_TURNS_MAX: Final = 2
"""How often a call may lose its turn to plain writes before it lets the younger ones go first."""
_PROBLEMS: Final = {
    Cause.STALE_KEY: "key {key} has changed during the transaction",
    Cause.STALE_PREFIX: "the keys with the prefix {key} have changed during the transaction",
    Cause.EXISTS: "key {key} already exists",
    Cause.UNMET: "key {key} has changed from the required revision",
    Cause.CLAIMED: "key {key} is in use by an older transaction",
}
_OUTBOX_NOTE: Final = (
    ". It requires a key to be missing, but is no duplicate: run it again, as transact() does"
)


class _Ending(NamedTuple):
    """A job that a transaction acknowledges or fails."""

    reservation: Reservation
    step: Step


class Transaction:
    """Changes to several objects that take effect together or not at all.

    Get one from `Cluster.transaction` or `Cluster.transact`. Its methods only collect the changes,
    which are committed at the end of its block. If the block raises, nothing is written. Only its
    own reads see the changes before then. Calls on the objects themselves are not part of it.

    Transactions are serializable. The end of the block checks that all reads are still current,
    also if the block has raised an `Exception`, and otherwise raises `Conflict`. A commit waits for
    the older transactions that have read what it writes.

    It may concern 100 objects, 10,000 keys and 256 jobs, and take just under 1 MiB. Each `Dict`
    gets one revision for all of its changes.

    The end of the block raises the errors of any write, and also `SerializationFailure`,
    `AlreadyExists` and `JobGone`. After all of them but `CommitUnknown`, nothing has been written.

    Attributes:
        revisions: After the commit, the revision of each `Dict`, by name.
        enqueued: After the commit, the result of each `put`, in the order of the calls.

    Example:
        >>> stock = await cluster.open("stock", unisono.Dict[str, int])
        >>> parcels = await cluster.open("parcels", unisono.Queue[str])
        >>> await stock.update({"tea": 5})
        >>> async with cluster.transaction() as tx:
        ...     tx.set(stock, "tea", await tx.get(stock, "tea", 0) - 1)
        ...     tx.put(parcels, "tea for Ann")
        >>> await stock.get("tea"), await parcels.count()
        (4, 1)
    """

    def __init__(self, session: Session, lost_ages: LostAges, turn: Turn | None = None) -> None:
        self.revisions: dict[str, int] = {}
        self.enqueued: list[Enqueued] = []
        self._session = session
        self._lost_ages = lost_ages
        self._turn = turn or Turn(session, runs_again=False)
        self._phase: Literal["new", "open", "over"] = "new"
        self._kinds: dict[bytes, str] = {}
        self._buffers: dict[bytes, KeyBuffer] = {}
        self._puts: list[Step] = []
        self._jobs: dict[tuple[str, int], _Ending] = {}
        self._fences: dict[fences.Fence, None] = {}
        self._write_backs = WriteBacks()
        self._value_bytes = 0
        self._level_7_call = ""
        """One of its methods that has been used, and that the members of level 6 lack."""
        self._has_seen_level_7 = False
        self._refusal: CommitRefusal | None = None
        """The cause of the last error that it has raised about a key."""

    async def __aenter__(self) -> Self:
        if self._phase != "new":
            raise UsageError("a transaction can be entered only once: call transaction() again")
        self._phase = "open"
        self._turn.begin_run()
        return self

    async def __aexit__(self, _type: object, error: BaseException | None, _trace: object) -> None:
        self._phase = "over"
        try:
            if error is None:
                if self._kinds:
                    await self._commit()
            elif _may_rest_on_reads(error) and self._has_reads:
                await self._check_reads()
        finally:
            if not self._turn.runs_again:
                self._turn.leave()

    # -- reading keys ------------------------------------------------------------------------------

    @overload
    async def get(self, items: Dict[K, V], key: K) -> V | None: ...
    @overload
    async def get(self, items: Dict[K, V], key: K, default: T) -> V | T: ...
    async def get(self, items: Dict[K, V], key: K, default: T | None = None) -> V | T | None:
        """Return the value of `key` in `items`, or `default`, and commit only if it stays so.

        The result includes the transaction's own changes.

        Raises:
            SerializationFailure: If the key has changed since an earlier `get`.
        """
        buffer = self._open_keys(items)
        stored = items._keys.encode_key(key)
        row = None
        if not buffer.has_replaced(stored):
            name = items._destination.name
            answer = await items._session.read(DictCalls.entry, name, (stored,))
            row = None if answer is None else from_wire(KeyRow, answer)
            if not buffer.note_read(stored, _read_revision(row) if row else 0):
                raise self._describe(CommitRefusal(Cause.STALE_KEY, name, stored))
        return self._decode_value(items, buffer, stored, row, default)

    async def items(self, items: Dict[K, V], prefix: str = "") -> list[tuple[K, V]]:
        """Return the keys in `items` that start with `prefix` and their values, in order.

        The transaction commits only if no such key has been added, changed or removed since. The
        result includes its own changes. It may read 100 prefixes, with 10,000 keys in total.

        Raises:
            SerializationFailure: If the keys have changed since an earlier read of the prefix.
            UsageError: If there are too many keys, or the format level is below 7.
        """
        buffer = self._open_keys(items)
        rows = await self._scan(items, buffer, check_prefix(prefix))
        return [
            (items._decoder.key(key), cast("V", self._decode_value(items, buffer, key, row, None)))
            for key, row in rows.items()
        ]

    async def count(self, items: Dict[K, V], prefix: str = "") -> int:
        """Return the number of keys in `items` that start with `prefix`, and require it to stay.

        Their values may change, and there may be any number of them. If the transaction has
        already written such a key, this reads them as `items` does instead.

        Raises:
            SerializationFailure: If the number has changed since an earlier read of the prefix.
            UsageError: If the format level is below 7.
        """
        buffer = self._open_keys(items)
        prefix = check_prefix(prefix)
        if any(True for _ in buffer.list_changed(prefix)):
            return len(await self._scan(items, buffer, prefix))
        await self._require_level_7("count")
        size = await items.count(prefix)
        self._note_prefix(items, prefix, PrefixRead(size, revision=None), last_write=0)
        return size

    async def _scan(
        self, items: Dict[K, V], buffer: KeyBuffer, prefix: str
    ) -> dict[StoredKey, KeyRow | None]:
        """Return the keys that a prefix has after the changes, each with its stored row if any."""
        await self._require_level_7("items")
        found: dict[StoredKey, KeyRow] = {}
        start: StoredKey | None = ""
        first_revision = 0
        while start is not None:
            answer = await items._session.read(
                DictCalls.scan, items._destination.name, (prefix, start)
            )
            page = from_wire(ScanPage, answer)
            start = page.following
            first_revision = first_revision or page.revision
            rows = [from_wire(KeyRow, each) for each in page.rows]
            found |= {row.key: row for row in rows}
            check_scanned(len(found))
        last_write = max(map(_read_revision, found.values()), default=0)
        self._note_prefix(items, prefix, PrefixRead(len(found), first_revision), last_write)
        keys = {*found, *buffer.list_changed(prefix)} - buffer.changes.deletes.keys()
        return {key: found.get(key) for key in sorted(keys, key=_order_key)}

    def _note_prefix(
        self, items: Dict[K, V], prefix: str, read: PrefixRead, last_write: int
    ) -> None:
        name = items._destination.name
        buffer = self._buffers[name]
        # Before it is recorded, or the check of the reads would be refused too.
        planned = buffer.access._replace(prefixes=buffer.access.prefixes | {prefix: read})
        check_prefixes([planned if x is buffer else x.access for x in self._buffers.values()])
        if not buffer.note_prefix(prefix, read, last_write):
            raise self._describe(CommitRefusal(Cause.STALE_PREFIX, name, prefix))

    def _decode_value(
        self, items: Dict[K, V], buffer: KeyBuffer, key: StoredKey, row: KeyRow | None, default: T
    ) -> V | T:
        """Return the value that a key has after the transaction's changes, or `default`."""
        if not buffer.has_changed(key):
            if row is None:
                return default
            value = items._make_entry(row).value
            self._write_backs.note_read(items, row, value)
            return value
        stored = None if row is None else row.record[HEADER_BYTES:]
        return items._decode_or(key, default)(buffer.apply(key, stored))

    def require(self, items: Dict[K, V], key: K, revision: int) -> None:
        """Commit only if `key` in `items` has the `Entry.revision` given, or is missing for 0.

        Otherwise, the commit raises `AlreadyExists` for 0, and `Conflict` for another `revision`.
        This call does if the transaction has already read or required a different one.
        """
        buffer = self._open_keys(items)
        (stored,) = items._encode_changes(require={key: revision}).required
        if not buffer.require(stored, revision):
            cause = Cause.UNMET if revision else Cause.EXISTS
            raise self._describe(CommitRefusal(cause, items._destination.name, stored))

    # -- writing keys ------------------------------------------------------------------------------

    def set(
        self,
        items: Dict[K, V],
        key: K,
        value: V,
        *,
        ttl: float | timedelta | None = None,
        lease: AnyLease | int | None = None,
        ephemeral: bool = False,
    ) -> None:
        """Set `key` in `items` to `value`. `ttl`, `lease` and `ephemeral` are as in `Dict.set`.

        If the transaction reads or requires the key, it keeps the stored fields that the declared
        type does not know, unless `delete` comes first.

        Raises:
            UsageError: If it is unclear to which parts of `value` those fields belong.
        """
        buffer = self._open_keys(items)
        new = items._encode_changes(put={key: Put(value, ttl, lease, ephemeral)})
        ((stored, data),) = new.puts.items()
        data = self._write_backs.complete(items, buffer.changes, stored, value, data)
        self._count_bytes(len(data) - len(buffer.changes.puts.get(stored, b"")))
        buffer.put(stored, data, new.expiries.get(stored))

    def increment(
        self, items: Dict[K, V], key: K, amount: int = 1, *, ttl: float | timedelta | None = None
    ) -> None:
        """Add to the value that `key` in `items` has at the commit, or to 0 if it is missing.

        This reads nothing, so it never conflicts. Use `get` and `set` if the sum decides anything.

        Args:
            items: The dictionary.
            key: The key.
            amount: A signed 64-bit integer.
            ttl: The seconds after which the key expires if the transaction creates it.

        Raises:
            UsageError: If the declared type has constraints. The commit raises it if the value is
                not an int, or the format level is below 7.
        """
        buffer = self._open_keys(items)
        stored, ttl_ms = items._encode_increment(key, ttl)
        validate_key(stored)
        validate_number("amount", amount, -(2**63))
        buffer.increment(stored, Increment(amount, ttl_ms))
        self._level_7_call = "increment"

    def delete(self, items: Dict[K, V], key: K) -> None:
        """Remove `key` from `items`, if it exists."""
        buffer = self._open_keys(items)
        stored = items._keys.encode_key(key)
        self._count_bytes(-len(buffer.changes.puts.get(stored, b"")))
        buffer.delete(stored)

    def expire(self, items: Dict[K, V], key: K, ttl: float | timedelta) -> None:
        """Give `key` in `items` a new `ttl` if it exists, as `Dict.expire` does."""
        buffer = self._open_keys(items)
        buffer.changes.expiries.update(items._encode_changes(expire={key: ttl}).expiries)

    # -- jobs --------------------------------------------------------------------------------------

    def put(
        self,
        queue: Queue[V],
        value: V,
        *,
        key: Key | None = None,
        replace: bool = False,
        delay: float | timedelta = 0,
        at: datetime | float | None = None,
        priority: int = 0,
        attempts: int = 25,
        backoff: float | timedelta = 1.0,
        follow_up: bool = False,
    ) -> None:
        """Add a job with `value` to `queue`. The options are those of `Queue.put`.

        The jobs that the transaction acknowledges go first, and so free their keys and their room.
        """
        name = self._include(queue, Queue)
        value = self._write_backs.pass_on(value)
        stored, job = queue._encode_put(value, key, delay, priority, attempts, backoff, replace, at)
        if stored is None:
            step = make_step(QueueCalls.follow_up if follow_up else QueueCalls.put, name, job)
        else:
            step = make_step(KEYED_PUTS[bool(replace), bool(follow_up)], name, (stored, *job))
        self._count_bytes(sum(len(each) for each in (stored, *job) if type(each) is bytes))
        self._puts.append(step)

    def acknowledge(self, job: Job[Any]) -> None:
        """Delete `job`, and commit only if it still exists, whoever holds it by then.

        However often the job runs, only one transaction that acknowledges or fails it commits. The
        others raise `JobGone`. The commit ends the reservation. Only a deadline can still cancel an
        asyncio block.

        Args:
            job: A job from `Queue.consume`, `Queue.reserve` or `Queue.take`.
        """
        reservation = self._include_job(job)
        step = make_step(QueueCalls.discard, job.queue.encode(), (job.id,))
        self._jobs[job.queue, job.id] = _Ending(reservation, step)

    def fail(self, job: Job[Any], reason: str | BaseException) -> None:
        """Make `job` a dead letter, whatever attempts it has left. Otherwise as `acknowledge`.

        The commit raises `UsageError` below format level 7.

        Args:
            job: A job from `Queue.consume`, `Queue.reserve` or `Queue.take`.
            reason: What the dead letter has as its `Job.error`.
        """
        if not isinstance(reason, str | BaseException):
            raise UsageError(f"reason must be a str or an exception, got {show_value(reason)}")
        reservation = self._include_job(job)
        text = reason if isinstance(reason, str) else describe_error(reason)
        step = make_step(QueueCalls.bury, job.queue.encode(), (job.id, encode_reason(text)))
        self._jobs[job.queue, job.id] = _Ending(reservation, step)
        self._level_7_call = "fail"

    # -- collecting --------------------------------------------------------------------------------

    def _open_keys(self, items: Dict[K, V]) -> KeyBuffer:
        name = self._include(items, Dict)
        if (buffer := self._buffers.get(name)) is None:
            buffer = self._buffers[name] = KeyBuffer()
        buffer.check_size()
        return buffer

    def _include_job(self, job: Job[Any]) -> Reservation:
        if not isinstance(reservation := getattr(job, "_reservation", None), Reservation):
            raise UsageError(
                f"expected a job from consume(), reserve() or take(), got {show_value(job)}"
            )
        self._enlist(reservation._consumer.session, reservation._consumer.destination)
        return reservation

    def _include(self, handle: Dict[K, V] | Queue[V], kind: type) -> bytes:
        if not isinstance(handle, kind):
            raise UsageError(
                f"expected a {kind.__name__} of this connection, got {show_value(handle)}"
            )
        to = handle._destination if isinstance(handle, Dict) else handle._to
        self._enlist(handle._session, to)
        # The commit may come after the end of a lock, and has to fail then.
        self._fences |= dict.fromkeys(fences.current() + getattr(handle._session, "_fences", ()))
        return to.name

    def _enlist(self, session: Session, to: WriteDestination) -> None:
        if self._phase != "open":
            raise UsageError("a transaction can be used only inside its `async with` block")
        # In another cluster, a job would seem to be gone and a key would be the wrong one.
        if session.core is not self._session.core:
            raise UsageError(f"{to.kind} {to.name.decode()!r} belongs to another connection")
        # The commit checks the limits exactly. This only stops a loop that has run past them.
        check_counts(len(self._kinds), len(self._puts) + len(self._jobs))
        if self._kinds.setdefault(to.name, to.kind) != to.kind:
            raise UsageError(f"{to.name.decode()!r} cannot be both a Dict and a Queue")

    def _count_bytes(self, growth: int) -> None:
        """Stop once the values cannot fit, since all keys may have one and the same large one."""
        if self._value_bytes + growth > OPERATION_BYTES_MAX:
            raise describe_excess()
        self._value_bytes += growth

    async def _is_at_level_7(self) -> bool:
        """Stick to the first True. A commit of level 6 would drop prefixes and increments."""
        if not self._has_seen_level_7:
            self._has_seen_level_7 = await self._session.has_level(TURNS_LEVEL)
        return self._has_seen_level_7

    async def _require_level_7(self, method: str) -> None:
        if await self._is_at_level_7():
            return
        await self._session.read(LeaseCalls.sync, "", ())  # it may have been raised just now
        if not await self._is_at_level_7():
            needed = f"format level {TURNS_LEVEL}"
            raise UsageError(f"Transaction.{method} needs {needed}: {RAISE_ADVICE}")

    # -- committing --------------------------------------------------------------------------------

    @property
    def _has_reads(self) -> bool:
        return any(buffer.has_reads for buffer in self._buffers.values())

    def _list_steps(self) -> list[Step]:
        """Return the ends of jobs first, so that a finished job is not taken for a conflict."""
        steps = [ending.step for ending in self._jobs.values()]
        for name, buffer in self._buffers.items():
            steps.append(make_step(DictCalls.transaction, name, buffer.changes))
        return steps + self._puts

    async def _commit(self) -> None:
        accesses = {name: x.access for name, x in self._buffers.items() if any(x.access)}
        try:
            await self._write_backs.finish(self._buffers)
            steps = self._list_steps()
            parts = split_steps(steps, accesses, TURNS_LEVEL)
        except UsageError:
            if self._has_reads:  # what is wrong with the changes may have come from them
                await self._check_reads()
            raise
        if self._level_7_call:
            await self._require_level_7(self._level_7_call)
        is_at_level_7 = await self._is_at_level_7()
        keeps_lease = any(has_ephemeral_keys(each.changes) for each in self._buffers.values())
        to = WriteDestination(
            TransactionCalls.kind,
            b"",
            fences=(*self._fences,),
            batch_max=1,
            keeps_lease=keeps_lease,
        )
        try:
            if is_at_level_7:
                outcome = await self._commit_in_turn(to, steps, accesses)
            else:
                outcome = await level_6_commits.commit(self._session, to, steps, self._buffers)
        except JobGone as error:
            self._jobs[error.queue, error.job_id].reservation.on_transaction()
            raise
        if isinstance(outcome, CommitRefusal):
            raise self._lose(outcome)
        for ending in self._jobs.values():
            ending.reservation.on_transaction()
        self._record_results(steps, parts, outcome)

    async def _commit_in_turn(
        self, to: WriteDestination, steps: list[Step], accesses: dict[bytes, KeyAccess]
    ) -> Results | CommitRefusal:
        """Send the transaction until no older one is in its way."""
        turn = self._turn
        if not turn.runs_again:
            turn.age = self._lost_ages.take(self._buffers)
        deadline, _ = self._session.find_limits(None, waits=False)
        while True:
            outcome = await turn.commit(to, steps, accesses, is_fenced=True)
            if not (isinstance(outcome, CommitRefusal) and outcome.cause is Cause.CLAIMED):
                return outcome
            if turn.runs_again and self._has_reads:  # the older ones are about to change those
                return outcome
            if not await turn.wait(deadline):
                raise WaitTimedOut(f"timed out before the commit: {_explain(outcome)}")

    def _record_results(self, steps: list[Step], parts: Parts, results: Results) -> None:
        by_name = dict(zip(parts, map(iter, results), strict=True))
        for step in steps:
            result = next(by_name[step.name])
            if step.kind == DictCalls.kind:
                self.revisions[step.name.decode()] = cast("int", result)
            elif step.command not in JOB_ENDINGS:
                job_id, is_new = (result, True) if isinstance(result, int) else result
                self.enqueued.append(Enqueued(job_id, is_new))

    async def _check_reads(self) -> None:
        """Raise SerializationFailure unless all reads are current, and so agree with each other."""
        read = {name: each for name, each in self._buffers.items() if each.has_reads}
        steps = [make_step(DictCalls.transaction, x, KeyChanges({}, {}, {}, {})) for x in read]
        accesses = {name: each.access._replace(increments={}) for name, each in read.items()}
        split_steps(steps, accesses, TURNS_LEVEL)
        to = WriteDestination(TransactionCalls.kind, b"", batch_max=1)
        outcome: Results | CommitRefusal | None
        try:
            if await self._is_at_level_7():
                outcome = await self._turn.commit(to, steps, accesses, is_fenced=False)
            else:
                outcome = await level_6_commits.check_reads(self._session, read)
        except CommitUnknown as error:  # it has written nothing in any case
            raise Unavailable(f"cannot check the reads of the transaction: {error}") from None
        if isinstance(outcome, CommitRefusal):
            raise self._lose(outcome)

    def _lose(self, refusal: CommitRefusal) -> UnisonoError:
        """Return the error for a refusal of the members, and keep the age for another block."""
        if refusal.age and refusal.cause is not Cause.EXISTS and not self._turn.runs_again:
            self._lost_ages.remember(refusal)
        return self._describe(refusal)

    def _describe(self, refusal: CommitRefusal) -> UnisonoError:
        self._refusal = refusal
        text = f"{_explain(refusal)}, so nothing has been written"
        name = refusal.name.decode()
        key = decode_key_for_display(refusal.key)
        if refusal.cause is Cause.EXISTS:
            return AlreadyExists(text, name, key)
        # A program that takes `Conflict` for "the key is already there" would lose its work.
        if any(0 in buffer.changes.required.values() for buffer in self._buffers.values()):
            return SerializationFailure(text + _OUTBOX_NOTE, name, key)
        return Conflict(text, name, key)


def _may_rest_on_reads(error: BaseException) -> bool:
    """Return False for a request to stop, and for an outage, in which no check would succeed."""
    if isinstance(error, Unavailable | CommitUnknown):
        return isinstance(error, WaitTimedOut)
    return isinstance(error, Exception)


def _explain(refusal: CommitRefusal) -> str:
    key = f"{decode_key_for_display(refusal.key)!r:.200}"
    return f"Dict {show_name(refusal.name)}: {_PROBLEMS[refusal.cause].format(key=key)}"


def _read_revision(row: KeyRow) -> int:
    revision: int
    revision, _, _ = HEADER.unpack_from(row.record)
    return revision


def _order_key(key: StoredKey) -> tuple[bool, StoredKey]:
    """Sort as the members do: strings come first."""
    return isinstance(key, bytes), key


# -- running a function until it commits -----------------------------------------------------------


async def transact(
    session: Session,
    lost_ages: LostAges,
    function: Callable[[Transaction, *Ts], Awaitable[T]],
    *arguments: *Ts,
) -> T:
    """Implement `Cluster.transact`."""
    (check_callback if IS_BLOCKING else check_async_callback)(
        "function", function, 1 + len(arguments)
    )
    turn = Turn(session, runs_again=True)
    retries = _Retries(session, turn)
    try:
        while True:
            transaction = Transaction(session, lost_ages, turn)
            outer_values = RUN_VALUES.set({})
            try:
                async with transaction:
                    result = await function(transaction, *arguments)
                    check_finished("the function", result)
            except (SerializationFailure, AlreadyExists) as error:
                if not await retries.prepare(transaction, error):
                    raise
            else:
                return result
            finally:
                with suppress(ValueError):  # the garbage collector closes it in any context
                    RUN_VALUES.reset(outer_values)
    finally:
        turn.leave()


class _Retries:
    """Decides whether a call of `transact` runs again, and waits until it should."""

    def __init__(self, session: Session, turn: Turn) -> None:
        self._session = session
        self._turn = turn
        self._deadline, _ = session.find_limits(None, waits=False)
        self._pause = PAUSE_SECONDS_MIN
        self._unmet: tuple[bytes, StoredKey, int | None] | None = None
        """The last requirement that has failed: its object, its key and its revision."""
        self._claimed: dict[bytes, KeyBuffer] = {}
        """The reads for which the current run has had a place in line."""
        self._lost_turns = 0

    async def prepare(self, transaction: Transaction, error: UnisonoError) -> bool:
        """Wait for the next run. Return False if there is to be none."""
        refusal = transaction._refusal
        if refusal is None:  # the error is that of another transaction within the function
            if isinstance(error, AlreadyExists):
                return False
        elif self._fails_alike(transaction, refusal):
            return False
        else:
            self._count_lost_turn(refusal)
        end = self._deadline - 2 * self._pause
        if self._turn.has_place:
            self._claimed = transaction._buffers
            return await self._turn.wait(end)
        self._claimed = {}
        if self._session.now() >= end:
            return False
        await sleep(self._pause * random_bytes(1)[0] / 255)  # "full jitter" (Brooker, 2015)
        self._pause = min(2 * self._pause, PAUSE_SECONDS_MAX)
        return True

    def _fails_alike(self, transaction: Transaction, refusal: CommitRefusal) -> bool:
        """Return True if a requirement has failed twice. The first may have had an old revision."""
        if refusal.cause not in (Cause.EXISTS, Cause.UNMET):
            return False
        revision = transaction._buffers[refusal.name].changes.required.get(refusal.key)
        previous = self._unmet
        self._unmet = refusal.name, refusal.key, revision
        return self._unmet == previous

    def _count_lost_turn(self, refusal: CommitRefusal) -> None:
        """Go to the back if the turns are of no use, or nobody behind would ever get one."""
        buffer = self._claimed.get(refusal.name)
        if refusal.cause is not Cause.CLAIMED and buffer and buffer.has_read(refusal.key):
            self._lost_turns += 1
        if self._lost_turns >= LOST_TURNS_MAX:
            self._turn.leave()
            self._turn.age = 0
            self._lost_turns = 0
