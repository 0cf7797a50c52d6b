"""Real workers of each pool, while workers and members stop."""

import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from celery import chord
from kombu.exceptions import OperationalError

from tests.contrib.celery_app import app, early, echo, gated
from tests.rigs.processes.members import MemberCluster, members
from tests.rigs.processes.programs import Process, running, wait_until
from unisono import blocking
from unisono.contrib._common import close_connections, find_connection
from unisono.testing import Store

pytestmark = pytest.mark.long

POOLS = [
    "prefork",
    "gevent",
    *(pytest.param(x, marks=pytest.mark.slow) for x in ("solo", "threads")),
]
LONGER_THAN_A_LEASE = 20


class Site:
    def __init__(self, stack: ExitStack, directory: Path, patch: pytest.MonkeyPatch) -> None:
        self._stack, self._directory, self._patch = stack, directory, patch

    def start_store(self) -> None:
        self._use(self._stack.enter_context(Store()).url)

    def start_members(self, size: int = 3) -> MemberCluster:
        cluster = self._stack.enter_context(members(size))
        self._patch.setenv("UNISONO_CREDENTIALS", str(cluster.credentials))
        self._use(cluster.url)
        return cluster

    def _use(self, url: str) -> None:
        self._patch.setenv("UNISONO_URL", url)
        self._stack.callback(close_connections)

    def start(self, name: str, *arguments: str) -> Process:
        command = [sys.executable, "-m", "celery", "-A", "tests.contrib.celery_app", *arguments]
        command += ["-lINFO", f"-f{self._directory}/{name}"]
        self._stack.callback(lambda: print(self.read(name)[-5000:]))
        program = running(*command, cwd=Path(__file__).parents[2], process_group=0)
        return self._stack.enter_context(program)

    def start_worker(self, name: str, pool: str, *options: str) -> Process:
        worker = self.start(name, "worker", f"-n{name}@test", "-P", pool, "-c1", *options)
        wait_until(lambda: "ready." in self.read(name))
        return worker

    def read(self, name: str) -> str:
        return path.read_text() if (path := self._directory / name).exists() else ""

    def task(self, name: str) -> Any:
        return gated.si(str(self._directory), name)

    def early_task(self, name: str, body: str = "") -> Any:
        return early.si(str(self._directory), name, body)

    def runs(self, name: str) -> list[int]:
        return [*map(int, self.read(name).split())]

    def open_gate(self) -> None:
        (self._directory / "open").touch()


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(stack, tmp_path, monkeypatch)
    wait_until(lambda: all(each.name != "unisono-celery" for each in threading.enumerate()))


def ask(worker: str, command: str) -> Any:
    """Repeat the question, since gevent's worker subscribes after it reports that it is ready."""
    inspect = app.control.inspect([f"{worker}@test"], timeout=5)
    while (replies := getattr(inspect, command)()) is None:
        pass
    return replies[f"{worker}@test"]


@pytest.mark.parametrize("pool", POOLS)
def test_features_and_warm_shutdown(site: Site, pool: str) -> None:
    site.start_store()
    worker = site.start_worker("a", pool, "--task-events", "--without-mingle")
    with app.connection() as connection:
        events: list[Any] = []
        receiver = app.events.Receiver(connection, {"task-succeeded": events.append})
        with receiver.consumer_context(wakeup=False) as (listener, *_):
            canvas = chord([echo.s(1).set(countdown=0.1), echo.s(2) | echo.s()], echo.s())
            assert canvas.delay().get(timeout=60) == [1, 2]
            while len(events) < 4:
                listener.drain_events(timeout=60)
    later = echo.apply_async([1], countdown=3600)
    wait_until(lambda: ask("a", "scheduled"))
    later.revoke()
    assert ask("a", "revoked") == [later.id]

    started = site.task("running").delay()
    wait_until(lambda: site.runs("running"))
    # With any broker, Celery repeats a task if it stops before its child has reported the start.
    wait_until(lambda: pool == "solo" or ask("a", "active"))
    worker.terminate()
    site.open_gate()
    assert worker.wait() == 0
    assert started.state == "SUCCESS"
    assert app.control.purge() == 1, "only the countdown is left"


@pytest.mark.slow
@pytest.mark.parametrize("pool", POOLS)
def test_outage_loses_and_repeats_nothing(site: Site, pool: str) -> None:
    cluster = site.start_members()
    site.start_worker("a", pool)
    header = [site.task("first") | site.task("next"), site.task("later").set(countdown=5)]
    result = chord(header, site.task("body")).delay()
    wait_until(lambda: site.runs("first"))
    cluster.kill(0, 1, 2)
    site.open_gate()
    with pytest.raises(OperationalError):
        echo.delay(0)
    time.sleep(LONGER_THAN_A_LEASE)
    for number in range(3):
        cluster.start(number)
    assert result.get(timeout=90) == "body"
    cluster.kill(0)
    assert echo.delay(1).get(timeout=90) == 1
    assert ask("a", "ping")
    assert [len(site.runs(name)) for name in ("first", "next", "later", "body")] == [1, 1, 1, 1]


@pytest.mark.parametrize(
    "body", ["", pytest.param("x" * 600_000, marks=pytest.mark.slow)], ids=["small", "large"]
)
@pytest.mark.parametrize("pool", POOLS)
def test_early_task_that_kills_its_worker_starts_once(site: Site, pool: str, body: str) -> None:
    """The task behind it is prefetched, and must survive."""
    site.start_store()
    site.early_task("fatal", body).delay()
    site.early_task("next").delay()
    first = site.start("a", "worker", "-P", pool, "-c1", "--without-mingle")
    assert first.wait(60) == -signal.SIGKILL
    jobs = find_connection().open("celery/queue/celery", blocking.Queue)
    wait_until(lambda: not [*jobs.reserved()])
    second = site.start("b", "worker", "-P", pool, "-c1", "--without-mingle")
    wait_until(lambda: second.poll() or (site.runs("next") and not jobs.count()))
    assert (site.runs("fatal"), site.runs("next")) == ([first.pid], [second.pid])
    assert not find_connection().open("celery/messages", blocking.Dict).count()


@pytest.mark.slow
@pytest.mark.parametrize("pool", POOLS)
def test_early_task_waits_through_an_outage(site: Site, pool: str) -> None:
    """Its claim is in flight for longer than a lease, and than the task's time limit."""
    cluster = site.start_members()
    site.early_task("gated").delay()
    site.early_task("limited").set(time_limit=5).delay()
    site.early_task("last").delay()
    site.start("a", "worker", "-P", pool, "-c1", "--without-mingle")
    wait_until(lambda: site.runs("gated"))
    cluster.kill(1, 2)
    site.open_gate()
    time.sleep(LONGER_THAN_A_LEASE)
    assert not site.runs("limited")
    cluster.start(1, 2)
    wait_until(lambda: site.runs("limited") and site.runs("last"))
    assert echo.delay(1).get(timeout=90) == 1
    assert [len(site.runs(name)) for name in ("gated", "limited", "last")] == [1, 1, 1]


@pytest.mark.slow
@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_early_task_keeps_its_time_limit(site: Site, pool: str) -> None:
    site.start_store()
    site.early_task("gated").set(time_limit=1).delay()
    site.start("a", "worker", "-P", pool, "-c1", "--without-mingle")
    wait_until(lambda: "Hard time limit (1s) exceeded" in site.read("a"))


@pytest.mark.slow
@pytest.mark.parametrize("pool", POOLS)
def test_frozen_worker_does_not_start_what_has_moved(site: Site, pool: str) -> None:
    site.start_store()
    for name in "gated", "prefetched":
        site.early_task(name).delay()
    first = site.start("a", "worker", "-P", pool, "-c1", "--without-mingle")
    wait_until(lambda: site.runs("gated"))
    os.killpg(first.pid, signal.SIGSTOP)
    second = site.start_worker("b", "solo", "--without-mingle")
    wait_until(lambda: site.runs("prefetched"))
    second.terminate()
    second.wait()
    site.open_gate()
    os.killpg(first.pid, signal.SIGCONT)
    assert echo.delay(1).get(timeout=60) == 1
    assert (site.runs("gated"), site.runs("prefetched")) == ([first.pid], [second.pid])


def test_task_moves_only_from_a_frozen_worker(site: Site) -> None:
    site.start_store()
    first = site.start_worker("a", "prefork")
    results = [site.task(name).delay() for name in ("running", "prefetched")]
    wait_until(lambda: site.runs("running") and ask("a", "reserved"))
    second = site.start_worker("b", "prefork", "-c2")
    time.sleep(LONGER_THAN_A_LEASE)
    assert site.runs("running") == [first.pid]
    os.killpg(first.pid, signal.SIGSTOP)
    wait_until(lambda: site.runs("prefetched"))
    os.killpg(first.pid, signal.SIGCONT)
    wait_until(lambda: "lease has ended" in site.read("a"))
    site.open_gate()
    assert [each.get(timeout=60) for each in results] == ["running", "prefetched"]
    second.terminate()
    second.wait()
    assert echo.delay(1).get(timeout=60) == 1
    assert site.runs("prefetched") == [second.pid]


@pytest.mark.parametrize("pool", POOLS)
def test_add_consumer_reports_a_refusal(
    site: Site, pool: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = site.start_members(1)
    names = "bindings", "exchange/", "messages", "results", "queue/ours"
    credentials = cluster.issue("worker", "--read=celery/", *(f"--write=celery/{x}" for x in names))
    with monkeypatch.context() as patch:
        patch.setenv("UNISONO_CREDENTIALS", str(credentials))
        site.start_worker("a", pool, "-Q", ",".join(f"ours{number}" for number in range(99)))
    ask("a", "ping")

    def add(queue: str) -> Any:
        return app.control.add_consumer(queue, reply=True, limit=1, timeout=60)[0]["a@test"]

    assert "PermissionDenied" in add("theirs")["error"]
    assert all("UsageError" in add("ours" * 500)["error"] for _ in range(2))
    assert add("ours99") == {"ok": "add consumer ours99"}
    assert "at most 100" in add("ours100")["error"]
    app.control.cancel_consumer("ours0")
    assert add("ours100") == {"ok": "add consumer ours100"}
    assert "at most 100" in add("ours0")["error"]
    expected = [f"ours{number}" for number in range(1, 101)]
    assert [each["name"] for each in ask("a", "active_queues")] == expected
    assert echo.apply_async([1], queue="ours100").get(timeout=60) == 1
    assert "Connection to broker lost" not in site.read("a")


@pytest.mark.slow
def test_new_worker_learns_of_revoked_tasks(site: Site) -> None:
    site.start_store()
    site.start_worker("a", "solo")
    app.control.revoke("doomed")
    site.start_worker("b", "solo")
    assert ask("b", "revoked") == ["doomed"]


@pytest.mark.slow
def test_large_values_and_groups(site: Site) -> None:
    site.start_store()
    site.start_worker("a", "prefork", "-c2", "--max-tasks-per-child=500")
    text = "x" * 17_000_000
    assert chord([echo.s(text), echo.s("")], echo.s()).delay().get(timeout=120) == [text, ""]
    result = chord([echo.s(number) for number in range(2_500)], echo.s()).delay()
    assert result.parent.get(timeout=300) == result.get(timeout=60) == [*range(2_500)]


@pytest.mark.slow
def test_beat_continues_on_another_host(site: Site) -> None:
    site.start_store()
    first = site.start("a", "beat")
    wait_until(lambda: "Sending due task" in site.read("a"))
    site.start("b", "beat")
    first.kill()
    wait_until(lambda: "Sending due task" in site.read("b") and app.control.purge())
