"""A group's tasks share commits, but are stored in order before the group returns."""

import threading
from collections.abc import Iterator
from typing import Any

import pytest
from celery import Celery, group
from celery.signals import after_task_publish
from kombu.exceptions import OperationalError

from tests.contrib.test_celery import LARGE, app, channel, pop_all, store  # noqa: F401  # fixtures
from tests.rigs.processes.programs import wait_until
from unisono import blocking
from unisono.contrib._celery.groups import Outbox
from unisono.contrib._celery.store import CeleryStore
from unisono.store.wire.calls import TransactionCalls

# ruff: noqa: F811  # the fixtures are imported
pytestmark = pytest.mark.long


@pytest.fixture
def jobs(app: Celery) -> blocking.Queue[Any]:
    return CeleryStore(None, {}).open_queue("celery")


@pytest.fixture
def batches(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    sizes, send = list[int](), Outbox._send

    def record(outbox: Outbox, cluster: Any, batch: Any) -> None:
        sizes.append(len(batch))
        send(outbox, cluster, batch)

    monkeypatch.setattr(Outbox, "_send", record)
    return sizes


@pytest.mark.parametrize("has_transactions", [True, False])
def test_group_is_stored_in_order_when_it_returns(
    app: Celery, channel: Any, monkeypatch: pytest.MonkeyPatch, has_transactions: bool
) -> None:
    if not has_transactions:
        monkeypatch.setattr(blocking.Transaction, "put", lambda *_, **__: refuse())
    arguments = [*range(20), LARGE, *["x" * 200_000] * 4, *range(20)]
    group(app.signature("add", [each]) for each in arguments)()
    assert [each[0][0] for each in pop_all(channel)] == arguments


def refuse() -> None:
    raise blocking.UsageError(f"a transaction needs format level {TransactionCalls.commit.level}")


def test_tasks_that_are_built_during_a_commit_share_the_next(
    app: Celery, jobs: Any, batches: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    is_built, send = threading.Event(), Outbox._send
    monkeypatch.setattr(Outbox, "_send", lambda *x: is_built.wait(60) and send(*x))

    def build() -> Iterator[Any]:
        yield from (app.signature("add", [number]) for number in range(60))
        is_built.set()

    group(build())()
    assert jobs.count() == 60 and len(batches) <= 5


def test_generator_may_wait_for_its_earlier_tasks(app: Celery, jobs: Any) -> None:
    def build() -> Iterator[Any]:
        yield from (app.signature("add", [number]) for number in range(30))
        wait_until(lambda: jobs.count() >= 25)  # Celery looks ahead
        before = jobs.count()
        app.send_task("alone")
        assert jobs.count() > before

    group(build())()
    assert jobs.count() == 31


@pytest.mark.parametrize("is_polling", [False, True])
def test_refusal_ends_a_generators_wait_for_a_result(
    app: Celery, jobs: Any, is_polling: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs.set_limits(jobs_max=1)
    is_built, send, errors = threading.Event(), Outbox._send, list[type]()
    monkeypatch.setattr(Outbox, "_send", lambda *x: is_built.wait(60) and send(*x))

    def build() -> Iterator[Any]:
        yield from (app.signature("add", [n], task_id=f"task-{n}") for n in range(10))
        is_built.set()
        result = app.AsyncResult("task-1")
        try:
            wait_until(result.ready, 20) if is_polling else result.get(timeout=20, interval=0.01)
        except BaseException as error:
            errors.append(type(error))
            raise

    with pytest.raises(OperationalError, match="maximum 1"):
        group(build())()
    assert errors == [OperationalError]


def test_refusal_reaches_the_caller(app: Celery, jobs: Any) -> None:
    jobs.set_limits(jobs_max=10)
    for size in 11, 300:
        with pytest.raises(OperationalError, match="maximum 10"):
            group(app.signature("add", [number]) for number in range(size))()
        assert jobs.purge() == 10


def test_batch_may_exceed_the_limit_of_a_queue_that_is_being_drained(
    app: Celery, jobs: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs.set_limits(jobs_max=10)
    is_built, send, put, taken = threading.Event(), Outbox._send, blocking.Queue.put, list[int]()
    monkeypatch.setattr(Outbox, "_send", lambda *x: is_built.wait(60) and send(*x))
    monkeypatch.setattr(
        blocking.Queue, "put", lambda *x, **y: (put(*x, **y), taken.append(jobs.purge()))
    )

    def build() -> Iterator[Any]:
        yield from (app.signature("add", [number]) for number in range(40))
        is_built.set()

    group(build())()
    assert sum(taken) + jobs.count() == 40


def test_sends_that_depend_on_the_caller_are_not_deferred(
    app: Celery, jobs: Any, batches: list[int]
) -> None:
    tasks, counts = [app.signature("add", [number]) for number in range(3)], []
    for block in blocking.timeout(60), CeleryStore(None, {}).cluster.lock("sender"):
        with block:
            group(tasks)()
    after_task_publish.connect(receiver := lambda **_: counts.append(jobs.count()))
    try:
        group(tasks)()
    finally:
        after_task_publish.disconnect(receiver)
    assert (counts, batches) == ([7, 8, 9], [])
