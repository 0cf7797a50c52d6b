"""Sends and claims whose answers are lost, and remote control in a full store."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from random import Random
from typing import Any

import pytest
from celery import Celery
from kombu import Exchange, Queue
from kombu.exceptions import OperationalError

from tests.contrib.test_celery import (  # noqa: F401  # some are fixtures
    LARGE,
    app,
    channel,
    consume,
    count_keys,
    drain,
    pop_all,
    store,
)
from tests.rigs.processes.programs import wait_until
from tests.support.cases import fuzzed
from unisono import blocking
from unisono._base.limits import MIB
from unisono.contrib._celery import claims
from unisono.contrib._celery.receipts import RECEIPT_SECONDS
from unisono.contrib._celery.sending import resolving_doubts
from unisono.contrib._common import find_connection
from unisono.store.client.sync.session import Session
from unisono.store.limits import OBJECT_BYTES

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("store")]
QUEUE = "celery/queue/celery"
EMPTY_QUEUE_BYTES = OBJECT_BYTES + 2 * len(QUEUE)
QUICK_RETRIES = {"interval_start": 0, "interval_step": 0}


@contextmanager
def losing_answers(random: Random, share: float) -> Iterator[None]:
    """Make writes raise CommitUnknown, half of them after their commit."""
    write = Session.write

    def lose(*arguments: Any, **options: Any) -> Any:
        if random.random() >= share:
            return write(*arguments, **options)
        if random.random() < 0.5:
            with suppress(blocking.UnisonoError):
                write(*arguments, **options)
        raise blocking.CommitUnknown("the answer was lost")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Session, "write", lose)
        patch.setattr(claims, "RETRY_SECONDS", 0)
        yield


@contextmanager
def inside_a_task() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        for module in "store", "sending":
            patch.setattr(f"unisono.contrib._celery.{module}.is_in_worker", lambda *_: True)
        yield


def set_full(*, is_full: bool) -> None:
    """Put the quota far below or above what is in use, so that no deletion changes that."""
    cluster = find_connection()
    ballast = cluster.open("ballast", blocking.Dict)
    for number in range(ballast.count(), 4):
        ballast.set(number, bytes(MIB // 2))
    cluster.admin.set_quota(MIB if is_full else 1024 * MIB)
    with pytest.raises(blocking.QuotaExceeded) if is_full else nullcontext():
        cluster.open("probe", blocking.Queue).put(0)


@pytest.mark.parametrize("is_full", [False, True], ids=["room", "full"])
@pytest.mark.parametrize("seed", fuzzed([1, 2]))
def test_each_task_starts_once_although_answers_are_lost(
    app: Celery,  # noqa: F811  # a fixture
    channel: Any,  # noqa: F811  # a fixture
    seed: int,
    is_full: bool,
) -> None:
    random = Random(seed)
    confirmed = set()
    app.send_task("first", [-1])
    for number in range(60):
        sender = random.choice([nullcontext, inside_a_task, resolving_doubts])
        padding = LARGE if random.random() < 0.1 else ""
        try:
            with sender(), losing_answers(random, 0.3):
                app.send_task("charge", [number, padding], retry_policy=QUICK_RETRIES)
        except OperationalError:
            assert sender is nullcontext, "only an application may be left in doubt"
        else:
            confirmed.add(number)
    set_full(is_full=is_full)
    starts = Counter[int]()
    while message := channel.basic_get("celery"):
        with losing_answers(random, 0.3):
            starts[message.payload[0][0]] += message.claim.persist("charge")
        message.ack()
    assert set(starts.values()) == {1}
    assert len(confirmed) >= 30 and confirmed <= starts.keys()
    wait_until(lambda: count_keys("receipts") == 0)


@pytest.mark.parametrize("seed", fuzzed([1, 2]))
def test_one_of_several_holders_wins_while_the_store_fills_and_empties(
    app: Celery,  # noqa: F811  # a fixture
    channel: Any,  # noqa: F811  # a fixture
    seed: int,
) -> None:
    """Their attempts alternate, and one that has lost acknowledges the message, as Celery does."""
    random = Random(seed)
    for number in range(40):
        app.send_task("charge", [number, LARGE if number % 8 == 0 else ""])
    for _ in range(40):
        message = channel.basic_get("celery")
        undecided = [message.claim.open_receipt() for _ in range(random.randint(1, 3))]
        winners = 0
        while undecided:
            set_full(is_full=random.random() < 0.7)
            receipt = random.choice(undecided)
            with suppress(blocking.CommitUnknown):
                with losing_answers(random, 0.6):
                    is_won = message.claim.commit(receipt)
                undecided.remove(receipt)
                winners += is_won
                if is_won:
                    receipt.discard()
                if not message.acknowledged:
                    message.ack()
        assert winners == 1
    wait_until(lambda: count_keys("receipts") == count_keys("messages") == 0)
    wait_until(lambda: measure_queue() <= EMPTY_QUEUE_BYTES, describe=measure_queue)


def test_receipt_of_a_worker_that_dies_in_a_full_store_expires(
    store: Any,  # noqa: F811  # a fixture
    app: Celery,  # noqa: F811  # a fixture
    channel: Any,  # noqa: F811  # a fixture
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    app.send_task("charge")
    message = channel.basic_get("celery")
    set_full(is_full=True)
    with monkeypatch.context() as patch:
        patch.setattr(Session, "clean_up", lambda *_, **__: None)
        assert message.claim.persist("charge")
    message.ack()
    assert measure_queue() > EMPTY_QUEUE_BYTES
    store.advance(RECEIPT_SECONDS * 2)
    wait_until(lambda: measure_queue() <= EMPTY_QUEUE_BYTES, describe=measure_queue)


def measure_queue() -> int:
    objects = find_connection().admin.objects()
    return sum(each.size for each in objects if each.name == QUEUE)


def test_send_to_several_queues_is_not_repeated_for_the_first(
    channel: Any,  # noqa: F811  # a fixture
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    put = blocking.Queue.put
    calls = []

    def fail_second(queue: Any, *arguments: Any, **options: Any) -> Any:
        calls.append(queue)
        if len(calls) == 2:
            raise blocking.Unavailable("no majority")
        return put(queue, *arguments, **options)

    exchange = Exchange("shop", "fanout")
    for name in "ab":
        Queue(name, exchange).declare(channel=channel)
    monkeypatch.setattr(blocking.Queue, "put", fail_second)
    with pytest.raises(OperationalError):
        channel.Producer(exchange).publish(1, retry=True, retry_policy=QUICK_RETRIES)
    assert pop_all(channel, "a") + pop_all(channel, "b") == [1]


def test_remote_control_raises_in_a_full_store_where_a_worker_can_start(
    app: Celery,  # noqa: F811  # a fixture
    channel: Any,  # noqa: F811  # a fixture
) -> None:
    with app.connection() as connection:
        app.events.Receiver(connection).queue.declare(channel=channel)
    for name in "exchange/celery.pidbox", "exchange/celeryev":
        find_connection().open(f"celery/{name}", blocking.Dict).set_limits(keys_max=0)
    with pytest.raises(OperationalError, match="maximum 0"):
        app.control.revoke("task")
    assert not app.control.inspect(timeout=0.01).hello("worker")
    with app.events.default_dispatcher(buffer_while_offline=False) as events:
        events.send("worker-online")


def test_command_reaches_a_worker_that_has_no_binding(
    app: Celery,  # noqa: F811  # a fixture
    channel: Any,  # noqa: F811  # a fixture
) -> None:
    find_connection().open("celery/bindings", blocking.Dict).set_limits(keys_max=0)
    received = consume(channel, app.control.mailbox.get_queue("worker"), no_ack=True)
    app.control.revoke("task")
    drain(channel)
    assert [each.payload["method"] for each in received] == ["revoke"]
