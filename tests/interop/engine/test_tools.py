"""Tests unmodified Corosync tools and libraries against unisonod."""

import re
import signal

import pytest

from tests.interop.engine.rings import CONTROL, assert_load_ordered, assert_same, ring
from tests.rigs.namespaces.ring import MakeLab

REASON_LEAVE = 2
REASON_PROCESS_DOWN = 5
IPC_KINDS = [pytest.param("shm", id="shm"), pytest.param("socket", id="socket")]
ALONE_AND_MIXED = [pytest.param("c", marks=CONTROL), "u", "cu", "ucu"]


@pytest.mark.parametrize("ipc", IPC_KINDS)
@pytest.mark.parametrize("kinds", ALONE_AND_MIXED)
def test_libcpg_sends_messages_and_lists_members(make_lab: MakeLab, kinds: str, ipc: str) -> None:
    lab = make_lab(kinds, system={"qb_ipc_type": ipc})
    lab.form()
    lab.mark("start")
    lab.send(300, 64)
    lab.finish()
    lab.send(3, 1_000_000)
    lab.finish()
    assert_same(lab.mark("end"), 303 * len(kinds))
    for client in lab.clients.values():
        client.write_command("members")
    lab.wait("members", lambda: all(c.last("members") for c in lab.clients.values()))
    expected = sorted([n, client.pid] for n, client in lab.clients.items())
    for client in lab.clients.values():
        result = client.last("members")
        assert result is not None
        assert sorted(member[:2] for member in result["members"]) == expected


@pytest.mark.parametrize("ipc", IPC_KINDS)
@pytest.mark.parametrize("kinds", [pytest.param("c", marks=CONTROL), "u", "cu"])
def test_libcpg_delivers_messages_that_it_must_fragment(
    make_lab: MakeLab, kinds: str, ipc: str
) -> None:
    lab = make_lab(kinds, system={"qb_ipc_type": ipc})
    lab.form()
    lab.mark("start")
    lab.send(2, 2_500_000)
    lab.finish()
    assert_same(lab.mark("end"), 2 * len(kinds))


@pytest.mark.parametrize("ipc", IPC_KINDS)
@pytest.mark.parametrize("kinds", [pytest.param("cc", marks=CONTROL), "cu", "uc", "uu"])
def test_views_distinguish_leave_from_client_crash(make_lab: MakeLab, kinds: str, ipc: str) -> None:
    lab = make_lab(kinds, system={"qb_ipc_type": ipc})
    lab.form()
    watcher, leaver = lab.clients[1], lab.clients[2]
    leaver.write_command("leave")
    lab.wait("left", lambda: watcher.view == leaver.view == {1})
    victim = lab.join(2)
    lab.wait_views()
    lab.clients.pop(2).kill()
    lab.wait("died", lambda: watcher.view == {1})
    gone = [entry for view in watcher.all("view") for entry in view["left"]]
    assert gone == [[2, leaver.pid, REASON_LEAVE], [2, victim.pid, REASON_PROCESS_DOWN]]
    lab.join(2)
    lab.wait_views()
    assert_load_ordered(lab)


@pytest.mark.parametrize("ipc", IPC_KINDS)
@pytest.mark.parametrize("kinds", [pytest.param("cc", marks=CONTROL), "cu", "uu"])
def test_cpgtool_lists_same_members_on_every_node(make_lab: MakeLab, kinds: str, ipc: str) -> None:
    lab = make_lab(kinds, system={"qb_ipc_type": ipc}, group="orders")
    lab.form()
    pids = {n: client.pid for n, client in lab.clients.items()}
    for n in lab.nodes:
        result = lab.run(n, "corosync-cpgtool", "-d", ";")
        assert (result.returncode, result.stderr) == (0, "")
        print(result.stdout)
        _, *lines = result.stdout.splitlines()
        rows = [line.split(";") for line in lines]
        listed = {(row[0], int(row[2]), int(row[1])) for row in rows}
        assert listed == {("orders", node, pid) for node, pid in pids.items()}, result.stdout
        names = lab.run(n, "corosync-cpgtool", "-n")
        assert "orders" in names.stdout.split()


@pytest.mark.parametrize(
    ("kinds", "transport", "family"),
    [
        ring("ccc", "udpu", 4, marks=CONTROL),
        ring("cuc", "udpu", 4),
        ring("ucu", "udp", 6),
        ring("uc", "udp", 4),
    ],
)
def test_corosync_counts_all_votes_in_mixed_ring(
    make_lab: MakeLab, kinds: str, transport: str, family: int
) -> None:
    lab = make_lab(kinds, transport, family)
    lab.form()
    for n in (n for n, kind in lab.kinds.items() if kind == "c"):
        result = lab.run(n, "corosync-quorumtool", "-s").stdout
        facts = dict(re.findall(r"^([A-Z][A-Za-z ]+):\s+(\S+)", result, re.MULTILINE))
        assert facts["Total votes"] == facts["Expected votes"] == str(len(kinds)), result
        assert facts["Quorate"] == "Yes"
        votes = re.findall(r"^\s+(\d+)\s+(\d+) host\d", result, re.MULTILINE)
        assert votes == [(str(node), "1") for node in lab.nodes], result


@pytest.mark.parametrize("kinds", [pytest.param("cc", marks=CONTROL), "cu", "uu"])
def test_daemon_survives_clients_killed_while_sending(make_lab: MakeLab, kinds: str) -> None:
    lab = make_lab(kinds)
    lab.form()
    for _ in range(5):
        lab.send(100_000, 3000, [2])
        lab.wait_delivered(50)
        lab.clients.pop(2).kill()
        lab.wait("died", lambda: lab.clients[1].view == {1})
        lab.join(2)
        lab.wait_views()
    assert_load_ordered(lab)


@pytest.mark.parametrize("kinds", [pytest.param("c", marks=CONTROL), "u"])
@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT], ids=["term", "int"])
def test_signal_stops_daemon_and_ring_sequence_persists(
    make_lab: MakeLab, kinds: str, signum: signal.Signals
) -> None:
    lab = make_lab(kinds)
    lab.form()
    first = lab.clients[1].last("ring")
    lab.daemons[1].send_signal(signum)
    assert lab.daemons.pop(1).wait(20) == 0
    lab.clients.pop(1).close()
    lab.form()
    second = lab.clients[1].last("ring")
    assert first is not None
    assert second is not None
    assert second["seq"] > first["seq"], "the ring sequence was not stored"
