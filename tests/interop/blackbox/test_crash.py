"""Tests for daemon crashes under load: the dump, client notification and restart."""

import random
import signal
import sys
from pathlib import Path

import pytest

from tests.interop.blackbox.crashes import (
    SECONDS_MAX,
    await_event,
    children,
    close_clients,
    kill,
    signal_and_watch,
    start_client,
    suspended,
)
from tests.interop.blackbox.test_blackbox import qb_blackbox, unisono_blackbox
from tests.interop.engine.rings import assert_load_ordered, history
from tests.rigs.namespaces.cpg_client import CpgClient, build
from tests.rigs.namespaces.ring import DAEMONS, MakeLab, RingLab
from tests.rigs.namespaces.secure import secure

pytestmark = pytest.mark.root

VICTIM = 2
PER_SECOND = 100_000
REPORTS = 5
ATTEMPTS_MAX = 20
LINES_COMPARED = 1_000
CS_ERR_LIBRARY = 2
FATAL = [signal.SIGKILL, signal.SIGSEGV]
PID_FILE = "/run/corosync.pid"
DAEMONS["s"] = (
    sys.executable,
    str(Path(__file__).with_name("supervisor.py")),
    *DAEMONS["u"],
)
"""Daemon kind `s`: unisonod under a supervisor that restarts it."""


def per_second(client: CpgClient) -> float:
    """Return the client's delivery rate over its latest reports, in messages per second."""
    first, *_, last = client.all("delivered")[-REPORTS:]
    return float((last["count"] - first["count"]) / (last["t"] - first["t"]) * 1e9)


def load(lab: RingLab, attempt: int) -> CpgClient:
    """Start a client that sends 64-byte messages, for a random time that grows with `attempt`."""
    client = start_client(lab, VICTIM, "load", "crash", PER_SECOND)
    lab.clients[VICTIM] = client
    reports = attempt * random.randint(2 * REPORTS, 4 * REPORTS)
    lab.wait("messages flow", lambda: len(client.all("delivered")) >= reports)
    del lab.clients[VICTIM]
    return client


@pytest.mark.parametrize("milliseconds", [20, pytest.param(1, marks=pytest.mark.slow)])
def test_bb8_crash_dump_covers_last_milliseconds(
    milliseconds: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A daemon that is descheduled when killed has no recent records, so attempts are repeated."""
    seen = []
    with secure("uuu") as lab:
        lab.form()
        close_clients(lab)
        for attempt in range(1, ATTEMPTS_MAX + 1):
            client = load(lab, attempt)
            rate = per_second(client)
            crash = kill(lab, VICTIM, signal.SIGSEGV)
            client.close()
            last = crash.dump.records[-1]
            assert last.monotonic_ns <= crash.died_ns
            assert last.monotonic_ns <= crash.dump.monotonic_ns
            seen.append((round(rate), (last.monotonic_ns - crash.killed_ns) / 1e6))
            was_busy = len(crash.dump.records) > LINES_COMPARED
            if was_busy and last.monotonic_ns >= crash.killed_ns - milliseconds * 1_000_000:
                break
            lab.start(VICTIM)
            lab.wait("the daemon rejoins", lambda: sorted(lab.clients[VICTIM].ring) == [1, 2, 3])
            close_clients(lab)
        else:
            pytest.fail(f"last record too old; (messages/s, ms after signal) per attempt: {seen}")
        assert crash.dump.signal == "SIGSEGV"
        assert not crash.dump.damage
        lines = unisono_blackbox([crash.file], capsys)
        assert unisono_blackbox([crash.file, "--libqb", tmp_path / "exported"], capsys) == []
        assert "fatal_signal(0):0: Fatal Python error: Segmentation fault" in "\n".join(lines)
        assert len(lines) > LINES_COMPARED
        assert lines[-LINES_COMPARED:] == qb_blackbox(tmp_path / "exported")[-LINES_COMPARED:]


@pytest.mark.parametrize("signum", FATAL)
def test_stream_clients_detect_crash_before_dump_is_written(
    make_lab: MakeLab, signum: signal.Signals
) -> None:
    """The crash dumper is suspended, so only the closed connection can notify the clients."""
    lab = make_lab("u")
    lab.form()
    clients = [start_client(lab, 1, style, style) for style in ("aio", "blocking")]
    clients.append(start_client(lab, 1, "load", "load", PER_SECOND))
    try:
        for client in clients:
            await_event(client, "ready")
        await_event(clients[-1], "delivered")
        daemon = lab.daemons.pop(1)
        (dumper,) = children(daemon.pid)
        with suspended(dumper):
            signal_and_watch(daemon.pid, signum)
            assert daemon.wait(SECONDS_MAX) == -signum
            for client in clients:
                await_event(client, "lost")
    finally:
        for client in clients:
            client.close()


@pytest.mark.parametrize(
    ("kind", "ipc", "signum"),
    [
        ("c", "shm", signal.SIGKILL),
        ("c", "socket", signal.SIGKILL),
        *(("u", ipc, signum) for ipc in ("shm", "socket") for signum in FATAL),
    ],
)
def test_libcpg_clients_detect_crash_as_with_corosync(
    make_lab: MakeLab, kind: str, ipc: str, signum: signal.Signals
) -> None:
    """An idle client is woken with shared memory IPC, but not with socket IPC.

    With shared memory, the client polls the connection itself. With sockets it polls a datagram
    socket, which is not signalled when the peer dies, so the crash is detected on the next call.
    """
    lab = make_lab(kind, system={"qb_ipc_type": ipc})
    lab.form()
    idle = lab.clients.pop(1)
    busy = CpgClient(1, lab.network.host(1).command(str(build()), "busy"))
    try:
        await_event(busy, "view")
        busy.send(10_000_000, 64)
        busy.write_command("report")
        await_event(busy, "report")
        daemon = lab.daemons.pop(1)
        signal_and_watch(daemon.pid, signum)
        assert daemon.wait(SECONDS_MAX) == -signum
        await_event(busy, "lost")
        assert (busy.last("lost") or {})["code"] == CS_ERR_LIBRARY
        if ipc == "socket":
            idle.write_command("members")
        word = "lost" if ipc == "shm" else "error"
        await_event(idle, word)
        assert (idle.last(word) or {})["code"] == CS_ERR_LIBRARY
    finally:
        idle.close()
        busy.close()


def pid_of(lab: RingLab, n: int) -> int:
    """Return the pid in host `n`'s pid file, or 0 if there is none."""
    file = lab.network.host(n).path(PID_FILE)
    return int(file.read_text() or 0) if file.exists() else 0


def test_supervised_daemon_rejoins_after_crash_under_load(make_lab: MakeLab) -> None:
    lab = make_lab("usu")
    lab.form()
    lab.mark("start")
    rest = [n for n in lab.nodes if n != VICTIM]
    lab.send(30_000, 64)
    lab.wait_delivered(3_000)
    before = pid_of(lab, VICTIM)
    assert before in children(lab.daemons[VICTIM].pid)
    highest = max(event["seq"] for events in lab.rings() for event in events)
    lost = lab.clients.pop(VICTIM)
    signal_and_watch(before, signal.SIGKILL)
    await_event(lost, "lost")
    lost.close()
    lab.finish(rest)
    lab.wait("the daemon rejoins", lambda: has_ring(lab, rest, highest, lab.nodes))
    lab.mark("end", rest)
    histories = [history(lab, n, "start") for n in rest]
    assert histories.count(histories[0]) == len(rest), histories
    after = pid_of(lab, VICTIM)
    assert after != before
    assert after in children(lab.daemons[VICTIM].pid)
    lab.join(VICTIM)
    lab.wait_views()
    assert_load_ordered(lab)
    assert lab.clients[VICTIM].all("ring")[0]["seq"] > highest


def has_ring(lab: RingLab, nodes: list[int], above: int, members: tuple[int, ...]) -> bool:
    """Return True if each node's latest ring has these members and a sequence above `above`."""
    rings = [lab.clients[n].last("ring") for n in nodes]
    return all(
        ring and ring["seq"] > above and sorted(ring["members"]) == [*members] for ring in rings
    )
