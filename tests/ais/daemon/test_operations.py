"""An operator's procedures with real daemons: full stops, recovery, and rolling upgrades."""

import json
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.support.file_tree import read_tree
from unisono import ais
from unisono._base.errors import ClusterError, UnisonoError
from unisono._base.version import VERSION
from unisono.ais import blocking
from unisono.ais.commands import command
from unisono.ais.commands.command import list_objects, read_status
from unisono.ais.daemon.facilities import find_insecurity
from unisono.ais.wire.versions import LEVELS
from unisono.cli.admin import command as admin_command
from unisono.cli.demo.local_cluster import (
    await_members,
    await_service,
    make_ais_daemons,
    make_daemons,
    stop_all,
)

pytestmark = pytest.mark.long
NEXT_RELEASE = [sys.executable, str(Path(__file__).with_name("next_release.py"))]
PERSISTENT = ais.QueueAttributes((1 << 20,) * 4, is_persistent=True)


class Site:
    """Nodes with a ring daemon and an AIS daemon each. Methods take list indexes."""

    def __init__(self, directory: Path, size: int) -> None:
        self.rings = make_daemons(directory, size)
        self.daemons = make_ais_daemons(directory, self.rings)
        self._commands = [each._command for each in self.daemons]
        self._texts = [self._file(index).read_text() for index in range(size)]

    def _file(self, index: int) -> Path:
        return self.rings[index].directory / "unisono-aisd.conf"

    def configure(self, text: str, *indexes: int) -> None:
        for index in indexes:
            self._file(index).write_text(f"{self._texts[index]}\nais {{\n{text}\n}}\n")

    def start(self, *indexes: int, is_next: bool = False, wait: bool = True) -> None:
        for index in indexes:
            program, *arguments = self._commands[index]
            self.daemons[index]._command = [*(NEXT_RELEASE if is_next else [program]), *arguments]
            self.daemons[index].start()
        if wait:
            await_service([self.daemons[index] for index in indexes])

    def stop(self, *indexes: int) -> None:
        stop_all([self.daemons[index] for index in indexes])

    def state_dir(self, index: int) -> Path:
        return self.rings[index].directory / "ais-state"

    def connect(self, index: int) -> blocking.Session:
        return blocking.connect(self.rings[index].directory, timeout=60)

    def until(self, index: int, condition: Callable[[dict[str, Any]], object]) -> None:
        def holds() -> bool:
            with suppress(UnisonoError):
                return bool(condition(read_status(self.rings[index].directory)["ais"]))
            return False

        self.daemons[index].wait_until(holds, "reach the expected status")

    def until_level(self, index: int, level: int) -> None:
        self.until(index, lambda status: status["versions"]["format_level"] == level)

    def read(self, index: int, key: str) -> bytes | None:
        with self.connect(index) as session, session.checkpoint("t", create=None) as table:
            return table.get(key)

    def write(self, index: int, key: str, value: bytes) -> None:
        with self.connect(index) as session, session.checkpoint("t") as table:
            table.set(key, value)


@pytest.fixture
def site(public_directory: Path, request: pytest.FixtureRequest) -> Iterator[Site]:
    created = Site(public_directory, getattr(request, "param", 3))
    try:
        for ring in created.rings:
            ring.start()
        await_members(created.rings)
        yield created
    finally:
        stop_all([*created.daemons, *created.rings])


def run_store(*arguments: object) -> None:
    assert admin_command.run([*map(str, arguments)]) == 0


@pytest.mark.slow
def test_full_stop_and_recovery(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    site.start(0, 1, 2)
    backup = site.rings[0].directory / "backup"
    with site.connect(0) as session, session.checkpoint("t") as table:
        table.set("k", b"paid")
        for daemon in site.daemons:
            daemon.kill()
        site.start(0, wait=False)
        site.until(0, lambda status: "no majority" in status["reason"])
        assert command.run(["status", "--json", "--instance", str(site.rings[0].directory)]) == 3
        assert json.loads(capsys.readouterr().out)["ais"]["voters"]["missing"] == ["node2", "node3"]
        site.start(1)
        assert table["k"] == b"paid"

        shutil.rmtree(site.state_dir(2))  # a replaced node
        site.start(2)
        site.until(0, lambda status: len(status["voters"]["present"]) == 3)
        run_store("backup", site.state_dir(2), backup)
        run_store("verify", backup)
        table.set("k", b"after the backup")
        with session.lock("lock") as lock:
            token = lock.token

        site.stop(0, 1, 2)
        for index in range(3):
            shutil.rmtree(site.state_dir(index))
        run_store("restore", "--yes", backup, site.state_dir(1))
        site.start(0, 1, 2)
        with pytest.raises(ClusterError):
            table.get("k")
        with session.lock("lock") as lock:
            assert lock.token > token
    assert site.read(0, "k") == b"paid"
    site.until(0, lambda status: status["origin"].startswith("restored"))


@pytest.mark.parametrize("site", [1], indirect=True)
def test_configured_state_id_keeps_an_empty_state_from_being_served(site: Site) -> None:
    def read_state_id() -> str:
        return str(read_status(site.rings[0].directory)["ais"]["state_id"])

    def confirm_state() -> None:
        site.configure(f"state_id: {read_state_id()}", 0)
        site.daemons[0].send_signal(signal.SIGHUP)
        site.until(0, lambda status: status["serves"] and not status["warnings"])

    site.start(0)
    site.until(0, lambda status: "created empty" in status["warnings"][0])
    confirm_state()
    site.stop(0)
    shutil.rmtree(site.state_dir(0))
    site.start(0, wait=False)
    site.until(0, lambda status: "ais.state_id" in status["reason"])
    with pytest.raises(ClusterError, match="data may have been lost"):
        with blocking.connect(site.rings[0].directory, timeout=5) as session:
            session.checkpoint("t").__enter__()
    confirm_state()
    site.write(0, "k", b"paid")


@pytest.mark.slow
def test_daemon_that_was_forced_by_mistake_does_not_stop_the_majority(site: Site) -> None:
    site.start(0, 1, 2)
    site.stop(2)
    site.write(0, "k", b"paid")
    run_store("force-new-cluster", "--yes", site.state_dir(2))
    site.configure("nodes: 1\nlease_seconds: 60", 2)
    site.stop(0, 1)
    site.start(2)
    site.until(2, lambda status: "no lock is granted for" in str(status["warnings"]))
    site.stop(2)
    site.start(0, 1)
    site.start(2, wait=False)
    log = site.daemons[2].log
    site.daemons[0].wait_until(lambda: "still has a majority" in log.read_text(), "refuse it")
    assert site.read(1, "k") == b"paid"


@pytest.mark.slow
def test_voters_are_added_removed_and_forced(site: Site) -> None:
    site.start(0, 1, wait=False)
    site.until(0, lambda status: "set ais.nodes" in status["reason"])
    site.stop(0, 1)
    site.configure("nodes: 2", 0, 1)
    site.start(0, 1)
    site.write(0, "k", b"paid")
    site.start(2)
    run_store("add-member", site.state_dir(0), "node3")
    run_store("remove-member", site.state_dir(0), "node1")
    site.stop(0)
    site.until(1, lambda status: status["voters"]["present"] == ["node2", "node3"])
    site.stop(1, 2)
    run_store("force-new-cluster", "--yes", site.state_dir(2))
    site.configure("nodes: 1", 2)
    site.start(2)
    assert site.read(2, "k") == b"paid"


@pytest.mark.parametrize("site", [1], indirect=True)
def test_idle_client_keeps_its_objects_beyond_the_grace_period(site: Site) -> None:
    """The edited configuration takes effect although it has the same `ais.version`."""
    site.start(0)
    site.stop(0)
    site.configure("grace_seconds: 2", 0)
    site.start(0)
    leaver = (
        "import sys, time; from unisono import ais\n"
        "session = ais.blocking.connect(sys.argv[1]).__enter__()\n"
        "session.checkpoint('gone', create=ais.table(keep=0)).__enter__()\n"
        "print(flush=True); time.sleep(600)"
    )
    argv = [sys.executable, "-c", leaver, site.rings[0].directory]
    with (
        site.connect(0) as session,
        session.checkpoint("t", create=ais.table(keep=0)) as table,
        subprocess.Popen(argv, stdout=subprocess.PIPE) as process,
    ):
        table.set("k", b"paid")
        assert process.stdout is not None
        process.stdout.readline()
        site.stop(0)
        process.kill()
        process.wait()
        site.start(0)

        def has_expired() -> bool:
            with site.connect(0) as other:
                return [each["name"] for each in list_objects(other, "", as_admin=False)] == ["t"]

        site.daemons[0].wait_until(has_expired, "discard the dead client's checkpoint")
        assert table["k"] == b"paid"


@pytest.mark.parametrize("site", [1], indirect=True)
def test_memory_is_used_only_on_request(site: Site) -> None:
    site.state_dir(0).write_text("not a directory")
    site.start(0, wait=False)
    site.daemons[0].wait(60)
    assert site.daemons[0].exit_status == 16
    assert f"the state directory {site.state_dir(0)}" in site.daemons[0].log_tail()
    site.configure("storage: memory", 0)
    site.start(0)
    site.until(0, lambda status: "memory only" in status["warnings"][0])


@pytest.mark.parametrize("site", [1], indirect=True)
def test_daemon_outlasts_an_absent_and_a_restarting_ring(site: Site) -> None:
    assert find_insecurity(str(site.rings[0].directory), None) == "", "asked through libqb"
    site.rings[0].kill()
    site.start(0, wait=False)
    site.until(0, lambda status: "waiting for the ring daemon" in status["reason"])
    site.rings[0].start()
    await_service(site.daemons)
    site.write(0, "k", b"paid")
    site.rings[0].kill()
    site.until(0, lambda status: not status["serves"])
    site.until(0, lambda status: status["conditions"]["reasons"][0]["code"] == "ring_lost")
    site.rings[0].start()
    assert site.read(0, "k") == b"paid"


@pytest.mark.slow
def test_rolling_upgrade_and_rollback_under_load(site: Site) -> None:
    site.start(0, 1, 2)
    is_done, sent = threading.Event(), [0]
    releases = dict.fromkeys(("node1", "node2", "node3"), VERSION)

    def produce() -> None:
        with site.connect(0) as session:
            for number in count():
                session.send("jobs", b"%d" % number)
                sent[0] += 1
                if is_done.wait(0.02):
                    return

    def replace(index: int, *, is_next: bool) -> None:
        site.stop(index)
        site.start(index, is_next=is_next)
        before = sent[0]
        site.daemons[index].wait_until(lambda: sent[0] > before or producer.done(), "serve")

    with site.connect(0) as session, session.queue("jobs", create=PERSISTENT):
        pass
    with ThreadPoolExecutor() as pool:
        producer = pool.submit(produce)
        try:
            for index in range(3):
                site.until_level(2, LEVELS.high)
                replace(index, is_next=True)
            site.until_level(2, LEVELS.high + 1)
            site.until(2, lambda status: status["versions"]["releases"] == releases)

            site.stop(2)  # a rollback without lowering the level first
            files = read_tree(site.state_dir(2))
            site.start(2, wait=False)
            mismatch = f"format level {LEVELS.high + 1}, but this daemon supports level {LEVELS}"
            site.until(2, lambda status: not status["serves"] and mismatch in status["reason"])
            site.daemons[2].wait_until(lambda: mismatch in site.daemons[2].log_tail(), "log it")
            assert f"Release {VERSION} wrote the state directory" in site.daemons[2].log_tail()
            assert read_tree(site.state_dir(2)) == files
            replace(2, is_next=True)

            site.configure(f"max_format_level: {LEVELS.high}", 0)
            site.daemons[0].send_signal(signal.SIGHUP)
            for index in range(3):
                site.until_level(index, LEVELS.high)
                replace(index, is_next=False)
        finally:
            is_done.set()
        producer.result()
    with site.connect(1) as session, session.queue("jobs", create=None) as jobs:
        assert sum(area.messages for area in jobs.status().areas) == sent[0]
        assert [int(jobs.get(60).data) for _ in range(sent[0])] == [*range(sent[0])]
    assert not any("diverged" in each.log.read_text() for each in site.daemons)


@pytest.mark.parametrize("site", [1], indirect=True)
def test_unknown_state_is_refused_and_kept_after_a_crash(site: Site) -> None:
    """The daemon learns the level only by replaying the log, which is still in the WAL."""
    directory, [daemon] = site.state_dir(0), site.daemons
    site.start(0, is_next=True)
    site.until_level(0, LEVELS.high + 1)
    site.write(0, "k", b"paid")
    daemon.kill()
    files = read_tree(directory)
    assert files["main.db-wal"]
    site.start(0, wait=False)
    site.until(0, lambda status: "version mismatch" in status["reason"])
    site.stop(0)
    assert read_tree(directory) == files

    for path in directory.glob("main.*"):
        path.rename(path.with_stem("later"))
    files = read_tree(directory)
    site.start(0, wait=False)
    daemon.wait(60)
    assert daemon.exit_status == 16 and "unknown format" in daemon.log_tail()
    assert read_tree(directory) == files
