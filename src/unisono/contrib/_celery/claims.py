"""Early acknowledgement, with which a task starts at most once.

Celery acknowledges such a task while it is starting, and does not wait for the broker. A task that
killed its worker would therefore move on to the next one. So the thread or process that is about to
run it first commits a *claim*: a deletion that only one worker can perform. A task that is merely
prefetched has no claim, and outlives its worker. A `ClaimReceipt` tells a worker that has missed
the answer whether the deletion was its own.

The claim also has to precede the pool's report that it has accepted the task. That report makes
Celery acknowledge the message, which would beat the claim to the deletion. It also starts the
task's time limits, which an outage must not use up.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from billiard.einfo import ExceptionInfo  # type: ignore[import-untyped]  # it has no annotations
from celery.exceptions import Ignore
from celery.signals import task_received

from unisono import blocking
from unisono.contrib._celery.receipts import ClaimReceipt
from unisono.contrib._celery.sending import has_transactions
from unisono.contrib._celery.store import CeleryStore
from unisono.contrib._chunks import list_chunks
from unisono.replication.levels import RAISE_ADVICE
from unisono.store.wire.calls import QueueCalls, TransactionCalls, make_step, to_wire

LOG: Final = logging.getLogger("unisono")
RETRY_SECONDS: Final = 1.0


class Claim(NamedTuple):
    """The right to start one message. It can be passed to another process."""

    store: CeleryStore
    queue: str
    job: int
    reference: str | None
    """Names the chunks of a large message."""

    def open_receipt(self) -> ClaimReceipt:
        """Return the receipt for one process's attempts at this claim."""
        return ClaimReceipt(self.store, "messages" if self.reference else "receipts")

    def commit(self, receipt: ClaimReceipt) -> bool:
        """Take the message for good. Return False if another worker has done so."""
        if receipt.was_stored():
            return True
        try:
            return self._delete_with(receipt)
        except blocking.CommitUnknown:
            receipt.is_in_doubt = True
            raise

    def _delete_with(self, receipt: ClaimReceipt) -> bool:
        if self.reference:  # without their job, the chunks of a worker that dies would stay forever
            return receipt.replace_key(list_chunks(self.reference)[0])
        if not receipt.is_in_queue:
            try:
                return self._delete_in_transaction(receipt)
            except blocking.UsageError:
                if has_transactions(self.store.cluster):
                    raise
            except blocking.QuotaExceeded:  # waiting could last forever: only workers make room
                pass
        if self.store.cluster._session.has_level(QueueCalls.discard_with_receipt.level):
            return receipt.replace_job(self.store.open_queue(self.queue)._to.name, self.job)
        return self._delete_without_receipt()

    def _delete_in_transaction(self, receipt: ClaimReceipt) -> bool:
        queue = self.store.open_queue(self.queue)._to.name
        deletion = make_step(QueueCalls.discard, queue, (self.job,))
        steps = [to_wire(deletion), to_wire(receipt.as_step())]
        try:
            self.store.cluster._session.command(TransactionCalls.commit, "", (steps,), alone=True)
        except blocking.JobGone:
            return False
        return True

    def _delete_without_receipt(self) -> bool:
        try:
            return self.store.open_queue(self.queue).discard(self.job)
        except blocking.CommitUnknown:
            problem = "may be lost, because the store could not keep a receipt for its claim"
            LOG.error("Job %d of queue %r %s: %s", self.job, self.queue, problem, RAISE_ADVICE)
            raise

    def commit_now(self) -> bool:
        """Claim a message within the caller's timeout, unless the outcome is in doubt."""
        receipt = self.open_receipt()
        try:
            is_won = self.commit(receipt)
        except blocking.CommitUnknown:
            is_won = self._commit_until_answered(receipt, f"in job {self.job}")
        if is_won:
            receipt.discard()
        return is_won

    def persist(self, task: str) -> bool:
        """Claim a task, however long that takes. Celery would drop it after an error."""
        receipt = self.open_receipt()
        if is_won := self._commit_until_answered(receipt, task):
            receipt.discard()
        else:
            LOG.info("Skipping task %s, which another worker has started", task)
        return is_won

    def _commit_until_answered(self, receipt: ClaimReceipt, task: str) -> bool:
        while True:
            try:
                with blocking.timeout(None):
                    return self.commit(receipt)
            except blocking.UnisonoError as error:
                LOG.warning("Task %s is waiting to start: %s", task, error)
                time.sleep(RETRY_SECONDS)


class ClaimedStart:
    """What a pool calls in place of Celery's tracer, which runs only after a successful claim."""

    def __init__(self, trace: Callable[..., Any], request: Any) -> None:
        self._trace, self._request = trace, request
        self._may_start: bool | None = None
        self._is_sent = False

    def claim(self) -> bool:
        """Commit the claim in this process, once, and return whether the task may start."""
        if self._may_start is None:
            claim = self._find_claim()
            self._may_start = claim is not None and claim.persist(self._request.humaninfo())
        return self._may_start

    def accept(self, *arguments: Any) -> None:
        """Tell Celery that the pool has accepted the task, but only after the claim."""
        if self._is_sent or self.claim():
            self._request.on_accepted(*arguments)

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        return (self._trace if self.claim() else _skip)(*arguments, **options)

    def __reduce__(self) -> tuple[Any, ...]:
        """Make a child of the prefork pool commit the claim as it unpickles the task.

        billiard runs no other code of ours between a child's reading a task and accepting it.
        """
        self._is_sent = True
        return _claim_in_child, (self._trace, self._find_claim(), self._request.humaninfo())

    def _find_claim(self) -> Claim | None:
        message = self._request.message
        claim: Claim = message.claim
        return claim if message.channel.keep_if_reserved(message.delivery_tag) else None


def _claim_in_child(trace: Callable[..., Any], claim: Claim | None, task: str) -> Any:
    return trace if claim is not None and claim.persist(task) else _skip


def _skip(*_: Any, **__: Any) -> tuple[int, Any, float]:
    """Return the tracer's result for an ignored task, which leaves no state, event or callback."""
    try:
        raise Ignore
    except Ignore:
        return 1, ExceptionInfo(), 0.0


def _needs_claim(request: Any) -> bool:
    return not request.task.acks_late and hasattr(request.message, "claim")


class PoolHook:
    """Replaces a pool's `on_apply`, through which every task passes."""

    def __init__(self, pool: Any) -> None:
        self._pool, self._apply = pool, pool.on_apply
        self._is_gevent = any(
            each.__module__ == "celery.concurrency.gevent" for each in type(pool).__mro__
        )

    def __call__(self, target: Any, *arguments: Any, **options: Any) -> Any:
        request = getattr(options.get("accept_callback"), "__self__", None)
        if hasattr(request, "message") and _needs_claim(request):
            target = ClaimedStart(target, request)
            options["accept_callback"] = target.accept
            if self._is_gevent and (seconds := options.get("timeout") or self._pool.timeout):
                options |= {"timeout": 0, "apply_target": partial(_limit_time, target, seconds)}
        return self._apply(target, *arguments, **options)


def _limit_time(start: ClaimedStart, seconds: float, *arguments: Any, **options: Any) -> Any:
    """Start gevent's time limit after the claim. Its pool starts it before it accepts a task."""
    from celery.concurrency.gevent import apply_timeout

    start.claim()
    return apply_timeout(*arguments, **options | {"timeout": seconds})


@task_received.connect  # type: ignore[untyped-decorator]  # Celery has no annotations
def _hook_pool(sender: Any, request: Any, **_: Any) -> None:
    """Install the hook before it is first needed. Not every worker sends `worker_ready`."""
    if _needs_claim(request) and not isinstance(sender.pool.on_apply, PoolHook):
        sender.pool.on_apply = PoolHook(sender.pool)
