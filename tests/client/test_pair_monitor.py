"""What one of two replicas learns from its host, its ring's settings and its group."""

import asyncio
import os
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest

from tests.simulation.replication.ledger import Ledger
from unisono._base.ids import NodeId, Pid
from unisono._base.values import BatchEvent, Gap, GroupMember, Reason, View
from unisono._cli import pair as command
from unisono._client import pair_monitor, pair_setup
from unisono._client.cmap_client import CmapClient
from unisono._client.pair_setup import FencingQuery, FencingRecord, PairSettings
from unisono._linux.fencing_sources import Command
from unisono._os import wall_clock
from unisono.replicated._log.driver import ReplicaDriver
from unisono.replicated._log.protocol.configuration import Authority, Configuration, Voter
from unisono.replicated._log.protocol.log import Participant, ViewRecord
from unisono.replicated._log.protocol.messages import Takeover
from unisono.replicated._log.protocol.pair import Pair, Setup
from unisono.replicated._log.protocol.settings import ReplicaSettings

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
    monkeypatch.setattr(pair_setup, "CmapClient", lambda _: nullcontext(FakeCmap(RING | keys)))
    return pair_setup.read_pair_settings(None)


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
    assert settings == (Authority.DEVICE, "seven", 7, 6000, 3)


def test_only_open_outgoing_connections_are_listed() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = server.getsockname()
        with socket.create_connection(address) as client:
            assert pair_setup.list_connections(address[1]) == {os.fstat(client.fileno()).st_ino}
        assert not pair_setup.list_connections(address[1])


@pytest.mark.parametrize(
    ("text", "mode", "expected"), [("5", 0o644, 5), ("5", 0o666, 0), ("x", 0o644, 0)]
)
def test_only_a_protected_record_counts(
    tmp_path: Path, text: str, mode: int, expected: int
) -> None:
    record = FencingRecord(tmp_path)
    Path(record.name).write_text(text)
    Path(record.name).chmod(mode)
    assert asyncio.run(FencingQuery(record).find_last(PairSettings())) == expected


def test_fencing_in_the_future_never_counts(tmp_path: Path) -> None:
    async def check() -> None:
        record = FencingRecord(tmp_path)
        record.write(time.time() + 3_600)
        query = FencingQuery(record)
        assert not await query.find_last(PairSettings())
        wall_clock.clock.set(lambda: 2 * time.time_ns())
        assert not await query.find_last(PairSettings())

    asyncio.run(check())


@pytest.mark.parametrize("option", ["--command='", "--command=/missing", "--agents-file=/missing"])
def test_watch_rejects_an_unusable_source(option: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert command.run(["watch", option]) == 1
    assert option.partition("=")[2] in capsys.readouterr().err


def enter_joint_view(pair: Pair, number: int) -> None:
    voters = Voter(b"1", "node1"), Voter(b"2", "node2")
    configuration = Configuration(b"c", voters, 2, 2, True, 0, authority=Authority.FENCING)
    both = Participant(ME, b"", *voters[0], False), Participant(PEER, b"", *voters[1], False)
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
            assert pair_setup.list_connections(address[1]) == {os.fstat(ours.fileno()).st_ino}


def lose_peer(pair: Pair) -> None:
    pair.setup = Setup(Authority.FENCING)
    enter_joint_view(pair, 1)
    pair.on_view_committed()
    pair.on_ring(2, 1)


def test_current_replica_is_not_called_stale_when_its_peers_node_returns() -> None:
    lose_peer(pair := Pair())
    pair.on_ring(3, 2)
    assert "without a working replica" in pair.explain("node2")


@pytest.fixture
async def monitor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> pair_monitor.PairMonitor:
    monkeypatch.setattr(pair_monitor, "POLL_SECONDS", 0.001)
    driver = ReplicaDriver(ReplicaSettings("node1", 2), Ledger())
    monkeypatch.setattr(driver, "on_pair_changed", lambda: None)
    made = pair_monitor.PairMonitor(tmp_path, driver)
    made._settings = read_settings(monkeypatch, {"quorum.two_node": 1})
    return made


async def wait_until(is_met: Callable[[], object]) -> None:
    async with asyncio.timeout(20):
        while not is_met():
            await asyncio.sleep(0.001)


async def test_fencing_in_whole_seconds_may_follow_an_answer_in_that_second(
    monitor: pair_monitor.PairMonitor, tmp_path: Path
) -> None:
    lose_peer(pair := monitor._pair)
    wall_clock.clock.set(lambda: 1_010 * 10**9)
    monitor._now, monitor._contact = lambda: 10, (pair.right, 0.5)
    (record := FencingRecord(tmp_path)).write(1_000)
    async with asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(monitor._watch_fencing(record))
        await wait_until(lambda: pair.evidence)
        watching.cancel()


async def test_status_warns_unless_a_source_of_fencing_answers(
    monitor: pair_monitor.PairMonitor, tmp_path: Path
) -> None:
    voters = Voter(b"1", "node1"), Voter(b"2", "node2")
    configuration = Configuration(b"c", voters, 2, 2, True, 0, authority=Authority.FENCING)

    def warns() -> bool:
        return "unisono-pair" in monitor._pair.find_weakness(configuration)

    async with asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(monitor._watch_source_checks())
        await wait_until(warns)
        for program, is_met in (("true", lambda: not warns()), ("false", warns)):
            checking = tasks.create_task(command._Watcher(tmp_path)._check([Command(program)]))
            await wait_until(is_met)
            checking.cancel()
        watching.cancel()
