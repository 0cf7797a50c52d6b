"""What one of two replicas learns from its host, its ring's settings and its group."""

import asyncio
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest

from tests.replication.takeover.test_sources import CIB, device, program
from tests.simulation.replication.ledger import Ledger
from unisono._base.ids import Nanos, NodeId, Pid
from unisono.engine.client.cmap_client import CmapClient
from unisono.engine.values import BatchEvent, Gap, GroupMember, Reason, View
from unisono.replication.driver import ReplicaDriver
from unisono.replication.protocol.configuration import Authority, Configuration, Voter
from unisono.replication.protocol.log import Participant, ViewRecord
from unisono.replication.protocol.messages import Takeover
from unisono.replication.protocol.pair import Pair, Setup
from unisono.replication.protocol.settings import ReplicaSettings
from unisono.replication.takeover import command, evidence, sources
from unisono.replication.takeover import pair as pair_module
from unisono.replication.takeover.pair import (
    CONFIRMED,
    WATCHED,
    FencingReport,
    PairMonitor,
    PairSettings,
    ReportFile,
)
from unisono.replication.takeover.sources import Command, Pacemaker, WatchedHost, loop_time

Keys = dict[str, int | str]
RING: Keys = {
    "runtime.votequorum.this_node_id": 1,
    "nodelist.node.0.nodeid": 1,
    "nodelist.node.1.nodeid": 7,
    "nodelist.node.1.name": "seven",
}
DEVICE: Keys = {"quorum.device.model": "net"}
ALGORITHM = "quorum.device.net.algorithm"
ME, PEER = GroupMember(NodeId(1), Pid(10)), GroupMember(NodeId(2), Pid(20))


class FakeCmap(CmapClient):
    def __init__(self, keys: Keys) -> None:
        self._keys = keys

    def find(self, key: str) -> int | str | None:
        return self._keys.get(key)

    def keys(self, prefix: str = "") -> Iterator[str]:
        return (key for key in self._keys if key.startswith(prefix))


def read_settings(monkeypatch: pytest.MonkeyPatch, keys: Keys) -> PairSettings:
    monkeypatch.setattr(pair_module, "CmapClient", lambda _: nullcontext(FakeCmap(RING | keys)))
    return pair_module.read_pair_settings(None)


@pytest.mark.parametrize(
    ("keys", "authority"),
    [
        ({}, Authority.NONE),
        ({"quorum.two_node": 1}, Authority.FENCING),
        ({"quorum.two_node": 1, "nodelist.node.2.nodeid": 3}, Authority.NONE),
        (DEVICE, Authority.DEVICE),
        (DEVICE | {ALGORITHM: "lms"}, Authority.DEVICE),
        (DEVICE | {ALGORITHM: "lms", "quorum.wait_for_all": 1}, Authority.FENCING),
        (DEVICE | {ALGORITHM: "2nodelms"}, Authority.FENCING),
        (DEVICE | {"nodelist.node.0.quorum_votes": 3}, Authority.FENCING),
    ],
)
def test_authority_follows_the_ring(
    monkeypatch: pytest.MonkeyPatch, keys: Keys, authority: Authority
) -> None:
    assert read_settings(monkeypatch, keys).authority is authority


def test_settings_name_the_peer_and_the_arbiter(monkeypatch: pytest.MonkeyPatch) -> None:
    settings = read_settings(monkeypatch, DEVICE | {"quorum.device.net.port": "6000"})
    assert settings == (Authority.DEVICE, WatchedHost(7, "seven"), 6000, 3)


def test_only_open_outgoing_connections_are_listed() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = server.getsockname()
        with socket.create_connection(address) as client:
            assert pair_module.list_connections(address[1]) == {os.fstat(client.fileno()).st_ino}
        assert not pair_module.list_connections(address[1])


def test_only_a_protected_report_of_this_boot_counts(tmp_path: Path) -> None:
    file, path = ReportFile(tmp_path, CONFIRMED), tmp_path / CONFIRMED
    file.write(report := FencingReport(Nanos(5)))
    assert file.read() == report
    text = path.read_text()
    path.write_text("0" + text)
    assert file.read() == FencingReport()
    path.write_text(text[:-1])
    with pytest.raises(OSError, match="invalid"):
        file.read()
    path.write_text(text)
    path.chmod(0o666)
    with pytest.raises(OSError, match=CONFIRMED):
        file.read()


@pytest.mark.parametrize("option", ["--command='", "--command=/missing"])
def test_watch_rejects_an_unusable_source(option: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert command.run(["watch", option]) == 1
    assert option.partition("=")[2] in capsys.readouterr().err


def enter_joint_view(pair: Pair, number: int, client: bytes = b"1") -> None:
    voters = Voter(b"1", "node1"), Voter(b"2", "node2")
    configuration = Configuration(b"c", voters, 2, 2, True, 0, authority=Authority.FENCING)
    both = Participant(ME, b"", *voters[0], False), Participant(PEER, client, *voters[1], False)
    pair.on_view_entered(ViewRecord(number, configuration, both, (), False), ME, was_sole=False)


@pytest.mark.parametrize(("claimed_view", "has_right"), [(4, True), (5, False)])
def test_claim_cancels_the_right_of_an_uncommitted_view(claimed_view: int, has_right: bool) -> None:
    pair = Pair()
    enter_joint_view(pair, 5)
    assert not pair.on_takeover(Takeover(claimed_view, ME), PEER, ME, is_safe=False)
    pair.on_view_committed()
    assert bool(pair.right) == has_right


@pytest.mark.parametrize(
    ("earlier", "reason", "is_evidence"),
    [
        ([], Reason.LEAVE, True),
        ([], Reason.PROCDOWN, True),
        ([], Reason.NODEDOWN, False),
        ([], Reason.UNDEFINED, False),
        ([Gap()], Reason.LEAVE, False),
        ([View((), {}, {})], Reason.LEAVE, False),
    ],
)
def test_exit_counts_only_for_a_replica_that_stayed_in_the_group(
    earlier: list[BatchEvent], reason: Reason, is_evidence: bool
) -> None:
    async def check() -> None:
        driver = ReplicaDriver(ReplicaSettings("node1", 2), Ledger())
        driver.me = ME
        enter_joint_view(driver.pair, 1)
        driver.pair.on_view_committed()
        for event in (*earlier, View((ME,), {}, {PEER: reason})):
            driver._handle(event)
        assert bool(driver.pair.evidence) == is_evidence

    asyncio.run(check())


@pytest.mark.root
def test_another_users_connection_does_not_pass_for_the_devices() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = server.getsockname()
        with socket.create_connection(address) as ours, socket.create_connection(address) as other:
            os.fchown(other.fileno(), 1234, 1234)
            assert pair_module.list_connections(address[1]) == {os.fstat(ours.fileno()).st_ino}


def lose_peer(pair: Pair) -> None:
    pair.setup = Setup(Authority.FENCING)
    enter_joint_view(pair, 1)
    pair.on_view_committed()
    pair.on_ring(2, 1)


def test_current_replica_is_not_called_stale_when_its_peers_node_returns() -> None:
    lose_peer(pair := Pair())
    pair.on_ring(3, 2)
    assert "without a working replica" in str(pair.explain("node2", has_lost_data=False))


@pytest.fixture
async def monitor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PairMonitor:
    monkeypatch.setattr(pair_module, "POLL_SECONDS", 0.001)
    driver = ReplicaDriver(ReplicaSettings("node1", 2), Ledger())
    monkeypatch.setattr(driver, "on_pair_changed", lambda: None)
    made = PairMonitor(tmp_path, driver)
    made._settings = read_settings(monkeypatch, {"quorum.two_node": 1})
    return made


async def wait_until(is_met: Callable[[], object]) -> None:
    async with asyncio.timeout(20):
        while not is_met():
            await asyncio.sleep(0.001)


def report_fencing(earliest: Nanos, ring: int = 9, since: int = 0) -> FencingReport:
    found = evidence.Evidence(earliest, Nanos(loop_time() + 1))
    ledgers = {7: {"a": evidence.Ledger(evidence=found)}}
    return FencingReport(loop_time(), ledgers, {}, ring, Nanos(since))


@pytest.mark.parametrize(("client", "counts"), [(b"1", True), (b"2", False)])
async def test_fencing_from_before_a_rejoin_counts_only_for_the_same_incarnation(
    monitor: PairMonitor, client: bytes, counts: bool
) -> None:
    """The peer has the same process ID in both views."""
    lose_peer(pair := monitor._pair)
    monitor._is_probing = True
    monitor._probe_peer()
    requested_after = loop_time()
    pair.on_ring(3, 2)
    enter_joint_view(pair, 2, client)
    pair.on_view_committed()
    monitor._probe_peer()
    pair.on_ring(4, 1)
    monitor._on_report(report_fencing(requested_after))
    assert bool(pair.evidence) == counts


@pytest.mark.parametrize(("ring", "counts"), [(0, True), (9, False)])
async def test_reading_from_before_the_pair_formed_counts_in_the_same_ring(
    monitor: PairMonitor, ring: int, counts: bool
) -> None:
    lose_peer(pair := monitor._pair)
    monitor._is_probing = True
    monitor._probe_peer()
    monitor._on_report(report_fencing(Nanos(2), ring, since=1))
    assert bool(pair.evidence) == counts


async def test_status_warns_unless_a_source_of_fencing_answers(
    monitor: PairMonitor, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    voters = Voter(b"1", "node1"), Voter(b"2", "node2")
    configuration = Configuration(b"c", voters, 2, 2, True, 0, authority=Authority.FENCING)
    monkeypatch.setattr(sources, "TICK_SECONDS", 0.001)

    def warning() -> str:
        return str(monitor._pair.find_weakness(configuration) or "")

    async with asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(monitor._watch_fencing())
        await wait_until(lambda: "unisono-pair is not running" in warning())
        for name, is_met in (
            ("false", lambda: "false cannot report a fencing of seven" in warning()),
            ("true", lambda: not warning()),
        ):
            watcher = await asyncio.to_thread(command._Watcher, tmp_path, [Command(name)])
            running = tasks.create_task(watcher.run())
            await wait_until(is_met)
            running.cancel()
        monkeypatch.setattr(pair_module, "REPORT_AGE_NS_MAX", 0)
        await wait_until(lambda: "unisono-pair is not running" in warning())
        watching.cancel()


@pytest.mark.parametrize(
    ("configured", "counts"),
    [
        (device("fence_ipmilan"), True),
        (device("fence_switch_port"), False),
        (device("fence_switch_port", cuts_power="true"), True),
        (device("fence_azure_arm", network_fencing="1"), False),
    ],
)
async def test_survivor_takes_over_only_after_a_device_has_cut_the_power(
    monitor: PairMonitor,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    configured: str,
    counts: bool,
) -> None:
    for name in ("STONITH_ADMIN", "CIBADMIN"):
        monkeypatch.setattr(sources, name, str(program(tmp_path, "cat ./$1")))
    cib = CIB.format(configured).replace('"2"', '"7"')
    for option in ("--list", "--list-registered"):
        (tmp_path / option).write_text("<list><item>a</item></list>")
    lose_peer(pair := monitor._pair)
    monitor._is_probing = True
    monitor._probe_peer()
    report, source = FencingReport(), Pacemaker(is_system_ring=True)
    watch = sources.SourceWatch([source], report.ledgers, lambda _: None)
    for events in ("", '<fence_event action="reboot" target="two" status="success"/>'):
        (tmp_path / "--history").write_text(f"<list>{events}</list>")
        (tmp_path / "--query").write_text(cib.replace("member", "down") if events else cib)
        await watch._read(source, WatchedHost(7, is_lost=True))
    monitor._on_report(FencingReport(loop_time(), report.ledgers))
    assert bool(pair.evidence) == counts


async def test_restarted_watcher_continues_from_its_readings(tmp_path: Path) -> None:
    report = report_fencing(Nanos(2))
    await asyncio.to_thread(ReportFile(tmp_path, WATCHED).write, report)
    watcher = await asyncio.to_thread(command._Watcher, tmp_path, [])
    assert watcher._report == FencingReport(ledgers=report.ledgers)
