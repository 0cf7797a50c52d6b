"""Once a ring runs, its event loop never touches a disk, a name service or a log target."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from tests.engine.daemon.conftest import LONG_TIMEOUTS, SECONDS_MAX, run_cli
from tests.engine.daemon.test_node_secure import KEY, SecureRing
from tests.support.loopback import LOOP
from unisono._base.log_events import LogEvent
from unisono._daemon import disk_writer
from unisono.engine.client.aio import node as aio
from unisono.engine.config.settings import QuorumSettings
from unisono.engine.daemon.state_files import RingIdFile

WATCHED = (sys.executable, "-m", "tests.support.loop_io")
ROOT = Path(__file__).parents[3]
CONFIG = """\
totem {{
    version: 2
    cluster_name: io
    transport: {transport}
    crypto_cipher: aes256
    crypto_hash: sha256
    keyfile: {directory}/authkey
    interface {{
        linknumber: 0
        mcastport: 26425
    }}
}}
nodelist {{
    node {{
        nodeid: 1
        ring0_addr: {loop}.4.1
    }}
    node {{
        nodeid: 2
        ring0_addr: {loop}.4.2
    }}
}}
system {{
    sched_rr: no
    priority: -15
}}
quorum {{
    provider: corosync_votequorum
    expected_votes_tracking: 1
}}
logging {{
    to_syslog: no
    to_stderr: no
    to_logfile: yes
    logfile: {directory}/log
    debug: {debug}
}}
"""


def configure(directory: Path, transport: str, debug: str) -> None:
    text = CONFIG.format(directory=directory, transport=transport, loop=LOOP, debug=debug)
    (directory / "conf").write_text(text)


def start_daemon(directory: Path, node: int, transport: str) -> "subprocess.Popen[str]":
    directory.mkdir(0o700)
    (directory / "authkey").write_bytes(KEY)
    (directory / "authkey").chmod(0o400)
    (directory / f"ringid_{node}").write_bytes((node << 20).to_bytes(8, sys.byteorder))
    configure(directory, transport, "off")
    options = ["-c", directory / "conf", "--instance", directory, "--node-id", str(node)]
    return subprocess.Popen(
        [*WATCHED, "daemon", "-f", *options], stdout=subprocess.PIPE, text=True, cwd=ROOT
    )


async def until_quorate(directory: Path) -> None:
    async with asyncio.timeout(SECONDS_MAX):
        log = directory / "log"
        while not (log.exists() and "Members[2]" in log.read_text()):
            await asyncio.sleep(0.02)
        async with aio.connect(directory) as node:
            while not (await node.status())["quorate"]:
                await asyncio.sleep(0.02)


@pytest.mark.long
@pytest.mark.parametrize("transport", ["ust", "knet"])
async def test_daemon_loop_does_no_io(tmp_path, transport):
    one, two = tmp_path / "1", tmp_path / "2"
    with ExitStack() as stack:
        daemons = []
        for node, directory in enumerate((one, two), 1):
            daemons.append(stack.enter_context(start_daemon(directory, node, transport)))
            stack.callback(daemons[-1].kill)
        await until_quorate(one)
        for protocol in ("stream", "qb"):
            async with aio.connect(one, protocol=protocol) as client, client.group("g") as group:
                await group.send(b"message")
        for directory in (one, two):
            configure(directory, transport, "on")
        commands = [("admin", "reload"), ("status",), ("blackbox", "--request")]
        if transport == "ust":
            (tmp_path / "new").write_bytes(KEY[::-1])
            (tmp_path / "new").chmod(0o400)
            commands += [
                ("auth", "keyring", "install", str(tmp_path / "new")),
                ("auth", "keyring", "use"),
            ]
        for command in commands:
            status, output, errors = await run_cli(*command, "--instance", str(one))
            assert status == 0, output + errors
        daemons[0].send_signal(signal.SIGHUP)
        for daemon in reversed(daemons):
            daemon.terminate()
            assert daemon.communicate(timeout=SECONDS_MAX)[0] == ""
            assert daemon.returncode == 0


@pytest.mark.long
def test_embedded_loop_does_no_io(tmp_path):
    peers = [f"{LOOP}.4.{number}:26435" for number in (1, 2)]
    result = subprocess.run(
        [*WATCHED, "embedded", tmp_path, *peers],
        capture_output=True, text=True, timeout=SECONDS_MAX, cwd=ROOT, check=False,
    )  # fmt: skip
    assert (result.stdout, result.stderr, result.returncode) == ("", "", 0)


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Iterator[threading.Event]:
    """Provide an event that makes every fsync hang while it is cleared."""
    is_working = threading.Event()
    is_working.set()
    monkeypatch.setattr(os, "fsync", lambda _descriptor: is_working.wait(SECONDS_MAX))
    monkeypatch.setattr(disk_writer, "SLOW_SECONDS", 0.02)
    yield is_working
    is_working.set()


async def test_rings_form_while_the_disk_hangs(ring, disk):
    ring.make(2).close()  # a restart puts node 2 far beyond the reservation of node 1
    one, two = ring.make(1, ring=LONG_TIMEOUTS), ring.make(2, ring=LONG_TIMEOUTS)
    disk.clear()
    one.start()
    two.start()
    await ring.until_agreed(1, 2)
    path = str(ring.path(1) / "ringid_1")
    await ring.until(lambda: one.status_report()["disk_writes"][0]["pending_ms"] > 40)
    await one.until(lambda: path in one.texts(LogEvent.DISK_WRITE_PENDING))
    assert one.texts(LogEvent.RING_SEQ_STORED) == []
    disk.set()
    await one.until(lambda: one.texts(LogEvent.RING_SEQ_STORED) != [])
    assert path in one.texts(LogEvent.DISK_WRITE_SLOW)
    assert RingIdFile(str(ring.path(1)), 1).load() > one._totem.ring.seq


async def test_first_quorum_waits_for_the_expected_votes_file(ring, disk):
    quorum = replace(QuorumSettings(), votequorum=True, expected_votes=3)
    quorum = replace(quorum, expected_votes_tracking=True)
    nodes = [ring.make(number, ring=LONG_TIMEOUTS, quorum=quorum) for number in (1, 2)]
    disk.clear()
    for node in nodes:
        node.start()
    await ring.until_agreed(1, 2)
    status = nodes[0]._services.status()
    assert not status["quorate"]
    assert "ev_tracking" in status["quorum_shortage"]
    disk.set()
    await ring.until(lambda: all(node._services.quorate for node in nodes))


async def test_key_is_not_reported_installed_until_it_is_durable(tmp_path, disk):
    ring = SecureRing(tmp_path, 1)
    new = tmp_path / "new"
    new.write_bytes(KEY[::-1])
    new.chmod(0o400)
    try:
        ring.start(1, ring=LONG_TIMEOUTS)
        await ring.until_agreed(1)
        disk.clear()
        command = run_cli("auth", "keyring", "install", str(new), "--instance", str(ring.path(1)))
        install, node = asyncio.create_task(command), ring.nodes[1]
        path = str(ring.path(1) / "authkey")
        await node.until(lambda: node.texts(LogEvent.DISK_WRITE_PENDING).count(path) > 2)
        assert not install.done()
        disk.set()
        assert (await install)[0] == 0
    finally:
        ring.close()
