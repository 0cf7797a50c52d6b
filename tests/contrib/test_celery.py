"""The transport, the result backend and the scheduler, without worker processes."""

import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
from celery import Celery, exceptions
from celery.app.task import Context
from celery.app.trace import build_tracer
from celery.schedules import crontab, schedule
from kombu import Exchange, Queue
from kombu.exceptions import OperationalError

from tests.rigs.processes.programs import wait_until
from tests.support.time_zones import EAST, WEST, local_zone
from unisono import blocking
from unisono.contrib._celery import store as store_module
from unisono.contrib._celery import transport
from unisono.contrib._celery.store import CeleryStore
from unisono.contrib._celery.transport import matches
from unisono.contrib._common import close_connections, find_connection
from unisono.contrib.celery import Backend, Scheduler
from unisono.store.client.sync import dictionary
from unisono.store.client.sync.session import Session
from unisono.store.server.watches import Watches
from unisono.testing import Store

pytestmark = pytest.mark.long

LARGE = "x" * 1_200_000
START = datetime(2030, 1, 1, tzinfo=UTC)


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Iterator[Store]:
    with Store() as store:
        monkeypatch.setenv("UNISONO_URL", store.url)
        yield store
        close_connections()
        wait_until(lambda: all(each.name != "unisono-celery" for each in threading.enumerate()))


@pytest.fixture
def app(store: Store) -> Iterator[Celery]:
    with Celery(broker="unisono://", backend=Backend, set_as_current=False) as app:
        yield app


@pytest.fixture
def channel(app: Celery) -> Iterator[Any]:
    with app.connection() as connection:
        yield connection.default_channel


def pop_all(channel: Any, queue: str = "celery") -> list[Any]:
    return [each.payload for each in iter(lambda: channel.basic_get(queue, no_ack=True), None)]


def consume(channel: Any, *queues: Queue, **options: Any) -> list[Any]:
    received: list[Any] = []
    channel.Consumer([*queues], on_message=received.append, **options).consume()
    return received


def drain(channel: Any, count: int = 1, timeout: float = 60) -> None:
    for _ in range(count):
        channel.connection.client.drain_events(timeout=timeout)


def count_keys(name: str) -> int:
    return find_connection().open(f"celery/{name}", blocking.Dict).count()


# -- the transport ---------------------------------------------------------------------------------


def test_url_names_members_and_options(store: Store) -> None:
    parsed = CeleryStore(f"unisono://{store.url}?lease=30", {"global_keyprefix": "shop/"})
    assert parsed.cluster is find_connection(parsed.url, lease=30)
    assert repr(parsed.open_queue("mail")) == "Queue('shop/celery/queue/mail')"
    with pytest.raises(blocking.UsageError, match="invalid URL 'redis://': "):
        CeleryStore("redis://:secret@host", {})


def test_report_accepts_several_members(app: Celery) -> None:
    app.conf.broker_url = app.conf.result_backend = "unisono://a:1,b:2"
    assert "unisono://a:1,b:2" in app.bugreport()


def test_topics_match_as_in_amqp() -> None:
    keys = ["", "a", "ab", "a.b", "a.b.c", "b"]
    for pattern, expected in {
        "#": keys,
        "a.#": ["a", "a.b", "a.b.c"],
        "a.*": ["a.b"],
        "#.b.#": ["a.b", "a.b.c", "b"],
        "*": ["a", "ab", "b"],
    }.items():
        assert [key for key in keys if matches("topic", pattern, key)] == expected


def test_copies_in_two_queues_are_independent(app: Celery, channel: Any) -> None:
    """The publisher has declared nothing, and so depends on the stored bindings."""
    for name in "xy":
        Queue(name, Exchange("news", "topic"), "a.#")(channel).declare()
    with app.connection() as other:
        other.Producer().publish(1, exchange="news", routing_key="a")
    first, second = map(channel.basic_get, "xy")
    first.ack()
    second.requeue()
    assert "redelivered" not in second.delivery_info
    assert channel.basic_get("y").delivery_info["redelivered"]
    assert pop_all(channel, "x") == pop_all(channel, "y") == []
    channel.queue_delete("x")
    assert channel.list_bindings() == [("y", "news", "a.#")]


def test_priority_zero_is_first(channel: Any) -> None:
    for priority in 9, 0, 4:
        channel.Producer().publish(priority, routing_key="celery", priority=priority)
    assert pop_all(channel) == [0, 4, 9]


def test_prefetch_limit_holds_and_closing_releases(app: Celery, channel: Any) -> None:
    for number in range(5):
        channel.Producer().publish(number, routing_key="celery")
    with app.connection() as connection:
        received = consume(own := connection.default_channel, Queue("celery"), prefetch_count=2)
        drain(own, 2)
        with pytest.raises(TimeoutError):
            drain(own, timeout=0.05)
        assert channel.client.llen("celery") == 3
        received[0].ack()
        drain(own)
    assert pop_all(channel) == [1, 2, 3, 4]


def fill(channel: Any, count: int, *queues: str) -> None:
    for name in queues * count:
        channel.Producer().publish(name, routing_key=name)


@pytest.mark.parametrize("prefetch", [0, 1, 4])
def test_busy_queues_take_turns_among_idle_ones(channel: Any, prefetch: int) -> None:
    fill(channel, 6, "d", "e")
    received = consume(channel, *map(Queue, "abcde"), prefetch_count=prefetch)
    for _ in range(12):
        drain(channel)
        received[-1].ack()
    assert "".join(each.payload for each in received) == "de" * 6


def test_adding_and_cancelling_consumers_keeps_the_turns(channel: Any) -> None:
    fill(channel, 2, "a", "b", "c")
    received = consume(channel, *map(Queue, "abc"), prefetch_count=1)
    for _ in range(6):
        drain(channel)
        channel.basic_consume("extra", False, received.append, "tag")
        channel.basic_cancel("tag")
        received[-1].ack()
    assert "".join(each.payload for each in received) == "abcabc"


def test_only_busy_queue_is_fetched_in_batches(channel: Any) -> None:
    fill(channel, 10, "b")
    consume(channel, *map(Queue, "abc"))
    drain(channel, 3)
    assert channel.client.llen("b") == 0


def test_queue_above_the_limit_is_refused(channel: Any) -> None:
    fill(channel, 1, "100", "99")
    received = consume(channel, *(Queue(str(number)) for number in range(100)))
    with pytest.raises(blocking.UsageError, match="queue '100': at most 100 per worker"):
        consume(channel, Queue("100"))
    drain(channel)
    channel.basic_cancel(next(iter(channel._tag_to_queue)))
    consume(channel, Queue("100"))
    drain(channel)
    assert [each.payload for each in received] == ["99"]
    assert channel.client.llen("100") == 0


@pytest.mark.parametrize("name", ["x" * 2_000, "\ud800", "dict"], ids=["long", "invalid", "type"])
def test_bad_queue_is_refused_and_the_others_continue(app: Celery, channel: Any, name: str) -> None:
    find_connection().open("celery/queue/dict", blocking.Dict).set("key", 1)
    with pytest.raises(blocking.UsageError):
        app.send_task("any", queue=name)
    received = consume(channel, Queue("good"))
    with pytest.raises(blocking.UsageError):
        consume(channel, Queue(name, Exchange("tasks")))
    with pytest.raises(blocking.UsageError):
        consume(channel, Queue(name), auto_declare=False)
    fill(channel, 1, "good")
    drain(channel)
    assert [each.payload for each in received] == ["good"]
    assert channel.list_bindings() == []


def test_queue_that_becomes_unusable_is_not_a_lost_connection(channel: Any) -> None:
    consume(channel, *map(Queue, "ab"))
    find_connection().open("celery/queue/a", blocking.Dict).set("key", 1)
    with pytest.raises(blocking.UsageError, match="Dict"):
        drain(channel)


def test_unusable_queue_does_not_reorder_another(channel: Any) -> None:
    for number in range(2):
        channel.Producer().publish(number, routing_key="b")
    consumer = channel.Consumer([Queue("a")])
    consumer.consume()
    received = consume(channel, Queue("b"))
    find_connection().open("celery/queue/a", blocking.Dict).set("key", 1)
    with pytest.raises(blocking.UsageError, match="Dict"):
        drain(channel)
    consumer.cancel()
    drain(channel, 2)
    assert [each.payload for each in received] == [0, 1]


def test_closed_connection_is_lost(channel: Any) -> None:
    consume(channel, *map(Queue, "ab"))
    close_connections()
    with pytest.raises(ConnectionError, match="closed"):
        drain(channel)


def test_unknown_order_of_queues_is_refused(app: Celery) -> None:
    connection = app.connection(transport_options={"queue_order_strategy": "random"})
    with pytest.raises(blocking.UsageError, match="expected one of round_robin"):
        connection.ensure_connection(max_retries=0)


def test_eventlet_is_refused(channel: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kombu.utils.compat._environment", "eventlet")
    with pytest.raises(blocking.UsageError, match="use the pool gevent"):
        consume(channel, Queue("celery"))


def test_acknowledgements_are_sent_without_a_later_call(store: Store, channel: Any) -> None:
    for number in range(20):
        channel.Producer().publish(number, routing_key="celery")
    for message in [channel.basic_get("celery") for _ in range(20)]:
        message.ack()
    jobs = store.connect_blocking().open("celery/queue/celery", blocking.Queue)
    wait_until(lambda: jobs.count() == 0)


def test_lost_lease_is_a_connection_error(channel: Any) -> None:
    channel.Producer().publish(1, routing_key="celery")
    consume(channel, Queue("celery"), prefetch_count=1)
    drain(channel)
    find_connection().lease.revoke()
    with pytest.raises(ConnectionError, match="lease has ended"):
        drain(channel)
    wait_until(lambda: channel.client.llen("celery"))
    assert channel.basic_get("celery").delivery_info["redelivered"]


@pytest.mark.parametrize("body", ["small", LARGE], ids=len)
def test_task_that_outlives_its_lease_and_channel_is_finished(
    store: Store, app: Celery, channel: Any, body: str
) -> None:
    channel.Producer().publish(body, routing_key="celery")
    with app.connection() as connection:
        message = connection.default_channel.basic_get("celery")
        find_connection().lease.revoke()
    jobs = store.connect_blocking().open("celery/queue/celery", blocking.Queue)
    assert jobs.take(timeout=60)
    message.ack()
    wait_until(lambda: not jobs.count())
    assert count_keys("messages") == 0


def test_requeued_message_goes_to_the_back(channel: Any) -> None:
    for number in range(3):
        channel.Producer().publish(number, routing_key="celery")
    channel.basic_get("celery").requeue()
    assert channel.basic_get("celery").payload == 1
    channel.basic_recover(requeue=True)
    assert pop_all(channel) == [1, 2, 0]


def test_crowded_worker_leaves_countdowns_in_the_store(
    store: Store, app: Celery, channel: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "HELD_MAX", 1)
    for name, countdown in ("held", 900), ("returned", 900), ("due", None):
        app.send_task(name, countdown=countdown)
    received = consume(channel, Queue("celery"))
    drain(channel, 3)
    assert channel.client.llen("celery") == 1
    for message in received:
        message.ack()
    store.advance(900)
    drain(channel)
    assert [each.headers["task"] for each in received] == ["held", "due", "returned"]


@pytest.mark.parametrize("zone", [WEST, EAST])
def test_eta_without_a_zone_is_in_utc(
    app: Celery, channel: Any, monkeypatch: pytest.MonkeyPatch, zone: str
) -> None:
    monkeypatch.setattr(transport, "HELD_MAX", 0)
    now = datetime.now(UTC).replace(tzinfo=None)
    for name, hours in ("later", 1), ("due", -1):
        app.send_task(name, eta=now + timedelta(hours=hours))
    received = consume(channel, Queue("celery"))
    with local_zone(zone):
        drain(channel, 2)
    assert [each.headers["task"] for each in received] == ["due"]


def test_waiting_messages_can_be_listed(channel: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """A Nautobot worker that starts reads its queue, so that it skips the cancelled jobs."""
    monkeypatch.setattr("unisono.store.limits.JOB_PAGE_ROWS", 2)
    for body, priority in ("held", 0), ("low", 9), (LARGE, 0), ("middle", 5), ("new", 0):
        channel.Producer().publish(body, routing_key="celery", priority=priority)
    channel.basic_get("celery")

    def read(start: int, end: int) -> list[object]:
        rows = channel.client.lrange("celery", start, end)
        return [channel.Message(json.loads(row), channel).payload for row in rows]

    assert read(0, -1) == read(-9, 9) == ["new", "middle", LARGE, "low"]
    assert read(1, 1) == read(-3, -3) == ["middle"]
    assert read(2, 1) == channel.client.lrange("missing", 0, -1) == []
    assert channel.client.llen("celery") == 4


def test_large_messages_leave_no_chunks(channel: Any) -> None:
    for body in LARGE, LARGE, "small":
        channel.Producer().publish(body, routing_key="celery")
    channel.basic_get("celery").requeue()
    assert channel.basic_get("celery", no_ack=True).payload == LARGE
    assert channel.queue_purge("celery") == 2
    assert count_keys("messages") == channel.client.llen("celery") == 0


def test_temporary_queues_get_broadcasts_and_leave_nothing(store: Store, channel: Any) -> None:
    exchange = Exchange("events", "fanout")
    everything = consume(channel, Queue("all", exchange, auto_delete=True), no_ack=True)
    some = consume(channel, Queue("some", exchange, "*.b", auto_delete=True), no_ack=True)
    for body, key in (LARGE, "a.a"), ("second", "a.a"), ("third", "a.b"):
        channel.Producer(exchange).publish(body, routing_key=key)
    drain(channel, 4)
    assert [each.payload for each in everything] == [LARGE, "second", "third"]
    assert [each.payload for each in some] == ["third"]
    store.advance(60)
    assert (count_keys("exchange/events"), count_keys("bindings")) == (0, 1)


@pytest.mark.parametrize("kind", ["direct", "topic"])
@pytest.mark.parametrize("option", ["auto_delete", "exclusive"])
def test_temporary_task_queue_gets_tasks(app: Celery, channel: Any, kind: str, option: str) -> None:
    queue = Queue("previews", Exchange(kind, kind), "key", durable=False, **{option: True})
    app.send_task("early", queue=queue)
    received = consume(channel, queue)
    app.send_task("named", queue="previews")
    app.send_task("routed", exchange=kind, routing_key="key")
    drain(channel, 3)
    assert [each.headers["task"] for each in received] == ["early", "named", "routed"]


def test_remote_control_and_events_leave_nothing(store: Store, app: Celery, channel: Any) -> None:
    mailbox = app.control.mailbox(channel.connection.client)
    queues = mailbox.get_queue("worker"), mailbox.reply_queue, app.events.Receiver(channel).queue
    consume(channel, *queues, no_ack=True)
    for queue in queues * 2:
        channel.Producer(queue.exchange).publish(1, routing_key=queue.routing_key)
    drain(channel, 3)
    store.advance(60)
    assert channel.list_bindings() == []
    for queue in queues:
        assert channel.client.llen(queue.name) == count_keys(f"exchange/{queue.exchange.name}") == 0


def test_subscription_starts_once_a_full_store_has_room(channel: Any) -> None:
    bindings = find_connection().open("celery/bindings", blocking.Dict)
    bindings.set_limits(keys_max=0)
    exchange = Exchange("events", "fanout")
    consume(channel, Queue("all", exchange, auto_delete=True), no_ack=True)
    bindings.set_limits()
    channel.poll()
    wait_until(bindings.count)
    channel.Producer(exchange).publish(1)
    drain(channel)


def test_malformed_messages_are_dropped(app: Celery, channel: Any) -> None:
    jobs = find_connection().open("celery/queue/celery", blocking.Queue)
    for junk in b"junk", "junk", 7:
        jobs.put(junk)
    app.send_task("bad", headers={"price": {"__type__": "unregistered", "__value__": 1}})
    app.send_task("good")
    received = consume(channel, Queue("celery"), no_ack=True)
    drain(channel, 5)
    assert [each.headers["task"] for each in received] == ["good"]
    wait_until(lambda: not jobs.count())


def test_worker_repeats_an_upload_that_outlasted_its_lease(
    app: Celery, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stall(entries: Any, *arguments: Any, lease: Any) -> Any:
        patch.undo()
        lease.revoke()
        return entries.set(*arguments, lease=lease)

    with monkeypatch.context() as patch:
        patch.setattr(blocking.Dict, "set", stall)
        app.backend.mark_as_done("a", LARGE, Context(id="a"))
    assert app.AsyncResult("a").result == LARGE


def test_full_queue_refuses_a_task(app: Celery) -> None:
    find_connection().open("celery/queue/celery", blocking.Queue).set_limits(jobs_max=0)
    with pytest.raises(OperationalError, match="full"):
        app.send_task("any")


def test_backlog_refuses_producers_but_not_the_next_task_of_a_chain(
    app: Celery, monkeypatch: pytest.MonkeyPatch
) -> None:
    find_connection().admin.set_quota(2**20)
    jobs = find_connection().open("celery/queue/celery", blocking.Queue)
    with pytest.raises(OperationalError, match="90%"):
        _ = [app.send_task("first", ["x" * 20_000]) for _ in range(100)]
    jobs.set_limits(jobs_max=(count := jobs.count()))
    monkeypatch.setattr(store_module, "current_task", SimpleNamespace(request=Context(id="a")))
    with blocking.timeout(30):
        app.send_task("next")
    assert jobs.count() == count + 1


def test_worker_keeps_a_result_until_there_is_room(
    app: Celery, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    results = find_connection().open("celery/results", blocking.Dict)
    results.set_limits(keys_max=0)
    monkeypatch.setattr(store_module, "time", SimpleNamespace(sleep=lambda _: results.set_limits()))
    app.backend.mark_as_done("a", 7, Context(id="a"))
    assert app.AsyncResult("a").result == 7
    assert "waiting for room" in caplog.text


@pytest.mark.parametrize("size", [2**20 + 1, 2**22])
def test_worker_does_not_wait_for_more_room_than_the_quota(
    app: Celery, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    find_connection().admin.set_quota(2**20)
    app.conf.result_backend_always_retry = True
    monkeypatch.setattr(store_module, "time", SimpleNamespace(sleep=lambda _: pytest.fail("waits")))

    def large() -> str:
        return "x" * size

    task = app.task(large, shared=False)
    with pytest.warns(RuntimeWarning, match="outside body"):
        build_tracer(task.name, task, app=app)("a", (), {}, {"id": "a"})
    assert app.AsyncResult("a").state == "FAILURE"
    assert "exceeds the whole quota of 1048576 bytes" in str(app.AsyncResult("a").result)
    monkeypatch.setattr(store_module, "current_task", SimpleNamespace(request=Context(id="a")))
    with pytest.raises(OperationalError, match="exceeds the whole quota"):
        app.send_task("next", ["x" * size])
    assert count_keys("messages") == 0


def test_pooled_producer_follows_the_fixture(
    app: Celery, channel: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    queue = Queue("mail", Exchange("tasks", "topic"), "mail")
    app.send_task("first", queue=queue)
    with Store() as second:
        monkeypatch.setenv("UNISONO_TEST_URL", second.url)
        app.send_task("second", queue=queue)
        assert channel.basic_get("mail", no_ack=True).headers["task"] == "second"
        close_connections()


# -- results ---------------------------------------------------------------------------------------


def test_mget_returns_a_list_in_the_order_of_the_keys(app: Celery) -> None:
    backend = app.backend
    backend.mark_as_done("a", 1)
    backend.set("large", LARGE)
    key = backend.get_key_for_task("a")
    assert key == b"celery-task-meta-a"
    large, missing, first, second = backend.mget([b"large", "missing", key, key.decode()])
    assert (large, missing, first) == (LARGE.encode(), None, second)
    assert backend.decode_result(first)["result"] == 1
    assert backend.mget([]) == []


def test_counters_and_expiry_work_as_in_redis(store: Store, app: Celery) -> None:
    backend = app.backend
    backend.set("brief", 41, expires=600)
    backend.set("lasting", "x", expires=0)
    assert [backend.incr(key) for key in ("brief", b"new", "new", "gone")] == [42, 1, 2, 1]
    assert backend.expire("gone", 0) is True
    assert backend.expire("gone", 60) is False
    assert backend.expire(b"new", timedelta(hours=1)) is True
    keys = "brief", "new", "lasting"
    assert backend.mget(keys) == [b"42", b"2", b"x"]
    store.advance(600)
    assert backend.mget(keys) == [None, b"2", b"x"]
    store.advance(2 * 24 * 3600)
    assert backend.mget(keys) == [None, None, b"x"]


def test_waiter_sees_every_state(app: Celery) -> None:
    """Both changes happen between two reads, so polling would miss the first."""
    seen = []

    def on_message(meta: dict[str, Any]) -> None:
        seen.append(meta["status"])
        if meta["status"] == "STARTED":
            app.backend.store_result("a", 50, "PROGRESS")
            app.backend.mark_as_done("a", LARGE)

    app.backend.mark_as_started("a")
    assert app.AsyncResult("a").get(timeout=60, on_message=on_message) == LARGE
    assert seen == ["STARTED", "PROGRESS", "SUCCESS"]


def test_first_outcome_is_stored_without_a_read(app: Celery) -> None:
    app.backend.mark_as_done("opening", 1)
    with patch.object(Session, "read", side_effect=AssertionError):
        app.backend.mark_as_done("a", 1)
        app.backend.mark_as_failure("b", ValueError())
    app.backend.mark_as_failure("a", ValueError())
    assert [app.AsyncResult(each).state for each in "ab"] == ["SUCCESS", "FAILURE"]


def test_waiter_needs_one_request(app: Celery, monkeypatch: pytest.MonkeyPatch) -> None:
    methods, read, waiting = [], Session.read, threading.Event()
    wait_for_prefix = Watches.wait

    def record(session: Session, call: Any, *rest: Any, **more: Any) -> Any:
        methods.append(call.name)
        return read(session, call, *rest, **more)

    def announce(*arguments: Any) -> Any:
        waiting.set()
        return wait_for_prefix(*arguments)

    monkeypatch.setattr(Session, "read", record)
    monkeypatch.setattr(Watches, "wait", announce)
    monkeypatch.setattr(dictionary, "MIRROR_POLL_SECONDS_MAX", 60)
    with ThreadPoolExecutor() as pool:
        result = pool.submit(app.AsyncResult("a").get, timeout=60, interval=60)
        assert waiting.wait(60)
        app.backend.mark_as_done("a", 1)
        assert result.result() == 1
    assert methods == ["wait_for_key"]


def test_waiter_ignores_a_longer_id(app: Celery) -> None:
    app.backend.mark_as_done("ab", 1)
    with pytest.raises(exceptions.TimeoutError):
        app.AsyncResult("a").get(timeout=0.05)


def test_waiter_gets_the_cause_of_a_failed_chord(app: Celery) -> None:
    def fail(_meta: object) -> None:
        app.backend.mark_as_failure("header", KeyError())
        app.backend.mark_as_failure("body", exceptions.ChordError())

    app.backend.mark_as_started("body")
    with pytest.raises(KeyError):
        app.AsyncResult("body", parent=app.AsyncResult("header")).get(interval=60, on_message=fail)


def test_success_is_final_until_it_expires(store: Store, app: Celery) -> None:
    app.backend.mark_as_done("a", LARGE)
    app.backend.mark_as_failure("a", ValueError())
    assert app.AsyncResult("a").state == "SUCCESS"
    store.advance(24 * 3600)
    assert count_keys("results") == 0


def test_first_result_of_a_process_outlasts_an_outage(app: Celery, tmp_path: Path) -> None:
    backend = Backend(app, f"unisono://unix:{tmp_path}/s?timeout=0.01")
    with ThreadPoolExecutor() as pool:
        stored = pool.submit(backend.mark_as_done, "a", 1, Context(id="a"))
        wait([stored], timeout=2.5)
        with Store(tmp_path / "s"), blocking.timeout(60):
            stored.result()
            assert backend.get_state("a") == "SUCCESS"
            close_connections()


def finish_part(app: Celery, index: int) -> None:
    request = Context(id=f"t{index}", group="g", group_index=index, chord=app.signature("body"))
    app.backend.on_chord_part_return(request, "SUCCESS", index)


def test_chord_counts_each_task_once(store: Store, app: Celery, channel: Any) -> None:
    app.backend.set_chord_size("g", 3)
    for index in 2, 2, 0, 2:
        finish_part(app, index)
    assert pop_all(channel) == []
    for index in 1, 1, 0, 2:
        finish_part(app, index)
    assert [arguments for arguments, *_ in pop_all(channel)] == [[[0, 1, 2]]]
    store.advance(600)
    assert count_keys("chords") == 0


def test_chord_survives_an_exit_before_its_callback(app: Celery, channel: Any) -> None:
    def leave(*_arguments: object, **_options: object) -> None:
        raise SystemExit

    app.backend.set_chord_size("g", 1)
    with pytest.MonkeyPatch.context() as patch, suppress(SystemExit):
        patch.setattr(app, "send_task", leave)
        finish_part(app, 0)
    assert pop_all(channel) == []
    finish_part(app, 0)
    assert len(pop_all(channel)) == 1


# -- beat ------------------------------------------------------------------------------------------


def start_beat(app: Celery, seconds: float, **periods: float) -> Scheduler:
    app.now = lambda: START + timedelta(seconds=seconds)
    app.conf.beat_schedule = {x: {"task": x, "args": [x], "schedule": periods[x]} for x in periods}
    scheduler = Scheduler(app)
    scheduler.tick()
    return scheduler


def tick(channel: Any, seconds: float, *schedulers: Scheduler) -> list[str]:
    for scheduler in schedulers:
        scheduler.app.now = lambda: START + timedelta(seconds=seconds)
        scheduler.tick()
    return sorted(arguments[0] for arguments, *_ in pop_all(channel))


def test_beats_send_each_run_once_across_a_deployment(app: Celery, channel: Any) -> None:
    """A host with the old schedule starts last, and must not disturb the new entry."""
    new = start_beat(app, 0, both=60, added=60)
    old = start_beat(app, 30, both=60)
    assert tick(channel, 60, old, new) == ["added", "both"]
    assert tick(channel, 90, old, new) == []
    assert tick(channel, 120, old) == ["both"]
    assert tick(channel, 130, start_beat(app, 130, both=60, added=60)) == ["added"]


def test_beats_in_two_zones_agree_on_times_without_one(app: Celery, channel: Any) -> None:
    def count_runs(zone: str, seconds: float) -> int:
        now = START.replace(tzinfo=None) + timedelta(seconds=seconds)
        often = schedule(60, nowfun=lambda: now, app=app)
        app.conf.beat_schedule = {"sync": {"task": "sync", "schedule": often}}
        with local_zone(zone):
            Scheduler(app).tick()
        return len(pop_all(channel))

    steps = (EAST, 0), (WEST, 30), (EAST, 60), (WEST, 90), (WEST, 120)
    assert [count_runs(*step) for step in steps] == [0, 0, 1, 0, 1]


def test_beat_ignores_a_run_in_the_future(app: Celery, channel: Any) -> None:
    start_beat(app, 10**8, report=60)
    assert tick(channel, 60, start_beat(app, 0, report=60)) == ["report"]


@pytest.mark.parametrize(
    ("fields", "next_run"),
    [
        ({}, "2027-10-31T02:00Z"),
        ({"minute": "*/15"}, "2027-10-31T02:00Z"),
        ({"hour": 2, "minute": 50}, "2027-11-01T01:50Z"),
    ],
)
def test_run_in_the_repeated_hour_is_made_up_once(
    app: Celery, channel: Any, fields: dict[str, Any], next_run: str
) -> None:
    """Berlin's clocks go back at 01:00 UTC. Each step starts another beat beside the others."""
    app.conf.timezone = "Europe/Berlin"
    app.conf.beat_schedule = {"sync": {"task": "sync", "schedule": crontab(**fields, app=app)}}
    schedulers = []

    def count_runs(moment: str, seconds: float = 0) -> int:
        now = datetime.fromisoformat(moment) + timedelta(seconds=seconds)
        app.now = lambda: now.astimezone(app.timezone)
        schedulers.append(Scheduler(app))
        assert all(each.tick() > 0 for each in schedulers)
        return len(pop_all(channel))

    assert count_runs("2027-10-31T00:40Z") == 0
    assert [count_runs("2027-10-31T01:05Z", seconds) for seconds in (0, 1, 3000)] == [1, 0, 0]
    assert [count_runs(next_run, seconds) for seconds in (-1, 0, 1)] == [0, 1, 0]


def test_beat_accepts_a_crontab_that_is_always_overdue(app: Celery, channel: Any) -> None:
    schedule = crontab(app=app)
    schedule.remaining_estimate = lambda _: timedelta(days=-100_000)
    app.conf.beat_schedule = {"sync": {"task": "sync", "schedule": schedule}}
    Scheduler(app).tick()
    assert len(pop_all(channel)) == 1


def test_beat_repeats_a_refused_task(app: Celery, channel: Any) -> None:
    scheduler = start_beat(app, 0, report=60)
    jobs = find_connection().open("celery/queue/celery", blocking.Queue)
    jobs.set_limits(jobs_max=0)
    assert tick(channel, 60, scheduler) == []
    jobs.set_limits()
    assert tick(channel, 65, scheduler) == ["report"]
