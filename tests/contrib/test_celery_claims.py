"""The claim of a task with early acknowledgement. `test_celery_workers` has real workers."""

import pickle
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any

import pytest
from celery import Celery, signals
from celery.concurrency.solo import TaskPool
from celery.worker import state
from celery.worker.request import Request

from tests.contrib.test_celery import LARGE, count_keys, store  # noqa: F401  # a fixture
from tests.rigs.processes.programs import wait_until
from unisono import blocking
from unisono.contrib._celery import claims
from unisono.contrib._celery.receipts import ClaimReceipt
from unisono.contrib._common import find_connection
from unisono.contrib.celery import Backend
from unisono.store.client.remote.writer import Batch, CommandWriter
from unisono.store.client.sync.session import Session
from unisono.store.wire.calls import RELEASE_UNTOUCHED

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("store")]


class ChildPool(TaskPool):  # type: ignore[misc]  # Celery has no annotations
    """Unpickles each task before it accepts it, as a child of the prefork pool does."""

    def __init__(self) -> None:
        super().__init__()
        apply = self.on_apply
        self.on_apply = lambda target, *more, **options: apply(
            pickle.loads(pickle.dumps(target)),  # noqa: S301  # it is our own
            *more,
            **options,
        )


class Shop:
    def __init__(self, app: Celery, stack: ExitStack, pool: Any) -> None:
        self.app, self._stack, self.pool = app, stack, pool
        self.runs: list[int] = []
        """The number of messages that another worker could still get, at the start of each run."""
        self.jobs = find_connection().open("celery/queue/celery", blocking.Queue)
        self.task = app.task(name="charge", shared=False, ignore_result=True)(self._make_task())

    def _make_task(self) -> Any:
        def charge(body: str) -> None:
            self.runs.append(count_keys("messages") // 3 if body else self.jobs.count())

        return charge

    def prefetch(self) -> Any:
        """Return the next task, as a worker with a channel of its own has it before the start."""
        channel = self._stack.enter_context(self.app.connection()).default_channel
        message = wait_until(partial(channel.basic_get, "celery"))
        request = Request(message, app=self.app, on_ack=message.ack_log_error)
        signals.task_received.send(sender=self, request=request)
        return request

    def start(self, request: Any) -> None:
        request.execute_using_pool(self.pool)
        assert request.acknowledged and request not in state.active_requests


@pytest.fixture(params=[TaskPool, ChildPool])
def shop(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    app = Celery(broker="unisono://", backend=Backend, set_as_current=False)
    monkeypatch.setattr("celery._state._tls.current_app", app)  # where the tracer finds tasks
    with app, ExitStack() as stack:
        yield Shop(app, stack, request.param())


each_size = pytest.mark.parametrize("body", ["", LARGE], ids=["small", "large"])


@each_size
def test_message_is_gone_before_its_task_starts(shop: Shop, body: str) -> None:
    shop.task.delay(body)
    request = shop.prefetch()
    request._on_ack = lambda *_: None  # the worker's event loop is busy
    assert shop.jobs.count() == 1, "a prefetched task must outlive its worker"
    shop.start(request)
    assert shop.runs == [0]


@each_size
def test_only_one_of_two_holders_starts(shop: Shop, body: str) -> None:
    """The first worker has lost its reservation, but has no way of knowing yet."""
    shop.task.delay(body)
    first = shop.prefetch()
    (held,) = first.message.channel._held.values()
    session = find_connection()._session
    session.command(RELEASE_UNTOUCHED, "celery/queue/celery", (held.job._reservation.ticket,))
    second = shop.prefetch()
    shop.start(first)
    shop.start(second)
    assert len(shop.runs) == 1
    wait_until(lambda: shop.jobs.count() == count_keys("messages") == 0)


@each_size
@pytest.mark.parametrize("loss", ["lease", "channel"])
def test_former_holder_leaves_the_task_to_the_next(shop: Shop, body: str, loss: str) -> None:
    """A worker of an earlier release would start it without a claim."""
    shop.task.delay(body)
    first = shop.prefetch()
    find_connection().lease.revoke() if loss == "lease" else first.message.channel.close()
    second = shop.prefetch()
    shop.start(first)
    find_connection().open("barrier", blocking.Counter).add()
    assert (shop.runs, shop.jobs.count()) == ([], 1)
    shop.start(second)
    assert len(shop.runs) == 1


@each_size
@pytest.mark.parametrize(
    ("error", "is_executed"),
    [
        (blocking.PermissionDenied, False),
        (blocking.CommitUnknown, False),
        (blocking.CommitUnknown, True),
    ],
)
def test_failed_claim_is_repeated(shop: Shop, body: str, error: Any, is_executed: bool) -> None:
    def fail_once(claim: claims.Claim, receipt: Any) -> bool:
        patch.undo()
        assert not is_executed or claim._delete_with(receipt)
        raise error("refused")

    shop.task.delay(body)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(claims.Claim, "_delete_with", fail_once)
        with pytest.MonkeyPatch.context() as pause:
            pause.setattr(claims, "RETRY_SECONDS", 0)
            shop.start(shop.prefetch())
    assert len(shop.runs) == 1
    wait_until(lambda: count_keys("receipts") == 0)


@each_size
def test_worker_drains_a_store_that_has_no_room_for_receipts(shop: Shop, body: str) -> None:
    shop.task.delay(body)
    find_connection().open("celery/receipts", blocking.Dict).set_limits(keys_max=0)
    shop.start(shop.prefetch())
    assert shop.runs == [0]


def test_full_store_drains_below_level_7(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    shop.task.delay("")
    find_connection().open("celery/receipts", blocking.Dict).set_limits(keys_max=0)
    request = shop.prefetch()
    monkeypatch.setattr(Session, "has_level", lambda *_: False)
    monkeypatch.delattr(ClaimReceipt, "replace_job")
    shop.start(request)
    assert shop.runs == [0]


@pytest.mark.parametrize(("is_late", "claim"), [(True, {}), (False, {"commit": 1, "delete": 1})])
def test_only_early_acknowledgement_costs_a_commit(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, is_late: bool, claim: dict[str, int]
) -> None:
    """The pool has run a task that needs a claim. Nothing waits for a receipt's deletion."""
    writes, transmit = Counter[str](), CommandWriter._transmit

    def record(writer: CommandWriter, request: int, batch: Batch) -> None:
        writes.update({each.name for each in batch.commands})
        transmit(writer, request, batch)

    for _ in range(2):
        shop.task.delay("")
    shop.start(shop.prefetch())
    request, shop.task.acks_late = shop.prefetch(), is_late
    assert shop.jobs.count() == 1
    monkeypatch.setattr(CommandWriter, "_transmit", record)
    shop.start(request)
    assert shop.jobs.count() == 0
    assert writes == {"discard": 1, **claim}


@each_size
def test_message_without_acknowledgement_is_claimed(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, body: str
) -> None:
    """Its consumer may die before anything that it has sent in the background."""
    shop.task.delay(body)
    monkeypatch.setattr("unisono.contrib._celery.transport.acknowledge", lambda *_: None)
    with shop.app.connection() as connection:
        message = connection.default_channel.basic_get("celery", no_ack=True)
        assert message.payload[0] == [body] and not message.claim.commit_now()
