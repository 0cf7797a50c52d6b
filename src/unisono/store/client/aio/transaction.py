"""`Transaction`, which collects changes to several objects and sends them as one write."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from datetime import timedelta
from typing import Any, Final, Literal, Self, TypeVar, TypeVarTuple, cast, overload

from unisono._base.errors import Conflict, JobGone, PermissionDenied, UsageError
from unisono._base.text import show_value
from unisono._os.callbacks import check_async_callback, check_callback, check_finished
from unisono._os.entropy import random_bytes
from unisono.replication.levels import RAISE_ADVICE
from unisono.store.client import fences
from unisono.store.client.aio.dictionary import Dict, has_ephemeral_keys
from unisono.store.client.aio.job_queue import KEYED_PUTS, Queue
from unisono.store.client.aio.primitives import IS_BLOCKING, sleep
from unisono.store.client.aio.reservations import Reservation
from unisono.store.client.aio.session import Session
from unisono.store.client.entries import AnyLease, Enqueued, Job, Put
from unisono.store.client.remote.requests import WriteDestination
from unisono.store.limits import OPERATION_BYTES_MAX
from unisono.store.wire.calls import (
    DictCalls,
    KeyChanges,
    QueueCalls,
    Step,
    StepResult,
    TransactionCalls,
    make_step,
)
from unisono.store.wire.keys import NO_EXPIRY, Key, check_key_count
from unisono.store.wire.plain_values import describe_excess
from unisono.store.wire.transactions import check_counts, split_steps
from unisono.store.wire.values import K, V

T = TypeVar("T")
Ts = TypeVarTuple("Ts")
PAUSE_SECONDS_MIN: Final = 0.002
PAUSE_SECONDS_MAX: Final = 0.5
"""The range of the longest pause after a conflict, which doubles with each one."""


class Transaction:
    """Changes to several objects that take effect together or not at all.

    Get one from `Cluster.transaction` or `Cluster.transact`. Its methods only collect the changes,
    which are committed at the end of its block. If the block raises, nothing is written. Only `get`
    sees the changes before then. Calls on the objects themselves are not part of the transaction.

    It may concern 100 objects, 10,000 keys and 256 jobs, and take just under 1 MiB. Each `Dict`
    gets one revision for all of its changes.

    The end of the block raises the errors of any write, and also `Conflict` and `JobGone`. After
    all of them but `CommitUnknown`, nothing has been written.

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

    def __init__(self, session: Session) -> None:
        self.revisions: dict[str, int] = {}
        self.enqueued: list[Enqueued] = []
        self._session = session
        self._phase: Literal["new", "open", "over"] = "new"
        self._kinds: dict[bytes, str] = {}
        self._keys: dict[bytes, KeyChanges] = {}
        self._puts: list[Step] = []
        self._jobs: dict[tuple[str, int], Reservation] = {}
        self._fences: dict[fences.Fence, None] = {}
        self._value_bytes = 0
        self._has_requirement = False
        """Whether it requires a revision that it has not read itself."""

    async def __aenter__(self) -> Self:
        if self._phase != "new":
            raise UsageError("a transaction can be entered only once: call transaction() again")
        self._phase = "open"
        return self

    async def __aexit__(self, _type: object, error: BaseException | None, _trace: object) -> None:
        self._phase = "over"
        if error is None and self._kinds:
            await self._commit()

    # -- keys --------------------------------------------------------------------------------------

    @overload
    async def get(self, items: Dict[K, V], key: K) -> V | None: ...
    @overload
    async def get(self, items: Dict[K, V], key: K, default: T) -> V | T: ...
    async def get(self, items: Dict[K, V], key: K, default: T | None = None) -> V | T | None:
        """Return the value of `key` in `items`, or `default`, and `require` that it stays so.

        A key that this transaction has set or deleted is read from its own changes.

        Raises:
            Conflict: If the key has changed since an earlier `get` or `require`.
        """
        _, puts, _, deletes = self._open_keys(items)
        if (stored := items._keys.encode_key(key)) in puts or stored in deletes:
            return items._decode_or(stored, default)(puts.get(stored))
        entry = await items.entry(key)
        self._require(items, key, entry.revision if entry else 0)
        return entry.value if entry else default

    def require(self, items: Dict[K, V], key: K, revision: int) -> None:
        """Commit only if `key` in `items` has the `Entry.revision` given, or is missing for 0.

        Raises:
            Conflict: If the transaction already requires another `revision` of the key.
        """
        self._require(items, key, revision)
        self._has_requirement = True

    def _require(self, items: Dict[K, V], key: K, revision: int) -> None:
        required = self._open_keys(items)[0]
        (stored,) = items._encode_changes(require={key: revision})[0]
        if required.setdefault(stored, revision) != revision:
            raise Conflict(f"Dict {items._name!r}: key {key!r} has changed during the transaction")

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
        """Set `key` in `items` to `value`. `ttl`, `lease` and `ephemeral` are as in `Dict.set`."""
        _, puts, expiries, deletes = self._open_keys(items)
        _, new, expiry, _ = items._encode_changes(put={key: Put(value, ttl, lease, ephemeral)})
        ((stored, data),) = new.items()
        self._count_bytes(len(data) - len(puts.get(stored, b"")))
        if stored in deletes:  # as outside of a transaction, its old expiry has gone with it
            del deletes[stored]
            expiries[stored] = [NO_EXPIRY, None]
        puts[stored] = data
        expiries |= expiry

    def delete(self, items: Dict[K, V], key: K) -> None:
        """Remove `key` from `items`, if it exists."""
        _, puts, expiries, deletes = self._open_keys(items)
        stored = items._keys.encode_key(key)
        self._count_bytes(-len(puts.pop(stored, b"")))
        expiries.pop(stored, None)
        deletes[stored] = None

    def expire(self, items: Dict[K, V], key: K, ttl: float | timedelta) -> None:
        """Give `key` in `items` a new `ttl` if it exists, as `Dict.expire` does."""
        self._open_keys(items)[2].update(items._encode_changes(expire={key: ttl})[2])

    # -- jobs --------------------------------------------------------------------------------------

    def put(
        self,
        queue: Queue[V],
        value: V,
        *,
        key: Key | None = None,
        replace: bool = False,
        delay: float | timedelta = 0,
        priority: int = 0,
        attempts: int = 25,
        backoff: float | timedelta = 1.0,
        follow_up: bool = False,
    ) -> None:
        """Add a job with `value` to `queue`. The options are those of `Queue.put`.

        The jobs that the transaction acknowledges go first, and so free their keys and their room.
        """
        name = self._include(queue, Queue)
        stored, job = queue._encode_put(value, key, delay, priority, attempts, backoff, replace)
        if stored is None:
            step = make_step(QueueCalls.follow_up if follow_up else QueueCalls.put, name, job)
        else:
            step = make_step(KEYED_PUTS[bool(replace), bool(follow_up)], name, (stored, *job))
        self._count_bytes(sum(len(each) for each in (stored, *job) if type(each) is bytes))
        self._puts.append(step)

    def acknowledge(self, job: Job[Any]) -> None:
        """Delete `job`, and commit only if it still exists, whoever holds it by then.

        However often the job runs, only one such transaction commits. The others raise `JobGone`.
        The commit ends the reservation. Only a deadline can still cancel an asyncio block.

        Args:
            job: A job from `Queue.consume`, `Queue.reserve` or `Queue.take`.
        """
        if not isinstance(reservation := getattr(job, "_reservation", None), Reservation):
            raise UsageError(
                f"expected a job from consume(), reserve() or take(), got {show_value(job)}"
            )
        self._enlist(reservation._consumer.session, reservation._consumer.destination)
        self._jobs[job.queue, job.id] = reservation

    # -- collecting --------------------------------------------------------------------------------

    def _open_keys(self, items: Dict[K, V]) -> KeyChanges:
        changes = self._keys.setdefault(self._include(items, Dict), ({}, {}, {}, {}))
        required, puts, expiries, deletes = changes
        check_key_count(len(required) + len(puts) + len(deletes), len(expiries))
        return changes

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

    # -- committing --------------------------------------------------------------------------------

    def _list_steps(self) -> list[Step]:
        """Return the acknowledgements first, so that a finished job is not taken for a conflict."""
        steps = [make_step(QueueCalls.discard, queue.encode(), (job,)) for queue, job in self._jobs]
        for name, changes in self._keys.items():
            steps.append(make_step(DictCalls.transaction, name, changes))
        return steps + self._puts

    async def _commit(self) -> None:
        parts = split_steps(steps := self._list_steps())
        keeps_lease = any(map(has_ephemeral_keys, self._keys.values()))
        to = WriteDestination(TransactionCalls.kind, b"", 0, (*self._fences,), 1, keeps_lease)
        try:
            results = await self._session.write(to, TransactionCalls.commit, (steps,))
        except JobGone as error:
            self._jobs[error.queue, error.job_id].on_transaction()
            raise
        except (UsageError, PermissionDenied):
            await self._check_level()
            raise
        for reservation in self._jobs.values():
            reservation.on_transaction()
        by_name: dict[bytes, Iterator[StepResult]] = dict(
            zip(parts, map(iter, results), strict=True)
        )
        for kind, name, command, _ in steps:
            result = next(by_name[name])
            if kind == DictCalls.kind:
                self.revisions[name.decode()] = cast("int", result)
            elif command != QueueCalls.discard.name:
                job_id, is_new = (result, True) if isinstance(result, int) else result
                self.enqueued.append(Enqueued(job_id, is_new))

    async def _check_level(self) -> None:
        """Explain the refusal of a cluster that takes the transaction for an unknown object."""
        try:
            await self._session.read(TransactionCalls.probe, "", ())
        except UsageError:
            if not self._session.is_closed:
                needed = f"format level {TransactionCalls.commit.level}"
                raise UsageError(f"a transaction needs {needed}: {RAISE_ADVICE}") from None


async def transact(
    session: Session, function: Callable[[Transaction, *Ts], Awaitable[T]], *arguments: *Ts
) -> T:
    """Implement `Cluster.transact`, with "full jitter" (Brooker, 2015) between the runs."""
    (check_callback if IS_BLOCKING else check_async_callback)(
        "function", function, 1 + len(arguments)
    )
    deadline, _ = session.find_limits(None, waits=False)
    previous, pause = None, PAUSE_SECONDS_MIN
    while True:
        transaction = Transaction(session)
        try:
            async with transaction:
                result = await function(transaction, *arguments)
                check_finished("the function", result)
        except Conflict:
            required = {name: changes[0] for name, changes in transaction._keys.items()}
            # A key that two runs have read as missing may have existed at both commits.
            has_only_read = any(required.values()) and not transaction._has_requirement
            if (
                required == previous and not has_only_read
            ) or session.now() + 2 * pause >= deadline:
                raise
        else:
            return result
        await sleep(pause * random_bytes(1)[0] / 255)
        previous, pause = required, min(2 * pause, PAUSE_SECONDS_MAX)
