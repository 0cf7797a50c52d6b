"""Tests of the CFG shutdown vote."""

from tests.engine.services.bus import Bus, cluster
from tests.engine.services.test_cmap import MapClient
from tests.engine.services.test_commands import RequestClient
from tests.engine.wire.extra_codecs import decode_testshutdown, encode_reply_to_shutdown
from tests.support.cases import in_one_test
from unisono._base.config.value_type import ValueType
from unisono._base.errors import CsError
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.ipc_interface import Service, ShutDown
from unisono.engine.wire.ipc import cfg
from unisono.engine.wire.ipc.cfg import ShutdownFlag
from unisono.engine.wire.ipc.qb import decode_status


class Voter(RequestClient):
    """A CFG client that can vote on a shutdown."""

    def __init__(self, bus: Bus, *, tracks: bool = True, uid: int = 0) -> None:
        self.uid = uid
        self.asked: list[tuple[int, int]] = []
        super().__init__(bus, 1, Service.CFG)
        if tracks:
            assert decode_status(self.get(cfg.encode_trackstart())) == CsError.OK

    def on_event(self, message: bytes) -> None:
        self.asked.append(decode_testshutdown(memoryview(message)))

    def vote(self, answer: int) -> int:
        return decode_status(self.get(encode_reply_to_shutdown(answer)))

    @property
    def outcome(self) -> int:
        return decode_status(memoryview(self.replies[-1]))


def stopped(bus: Bus) -> ShutDown | None:
    bus.settle()
    assert all(node.shut_down is None for number, node in bus.nodes.items() if number != 1)
    return bus.nodes[NodeId(1)].shut_down


@in_one_test("nodes", [1, 3])
def test_shutdown_without_voters_is_clean(nodes: int) -> None:
    bus = cluster(nodes)
    assert decode_status(Voter(bus).get(cfg.encode_tryshutdown(0))) == CsError.OK
    shut_down = stopped(bus)
    assert shut_down is not None
    assert shut_down.clean
    assert shut_down.status == 0
    assert shut_down.reason == "Node 1 was shut down by sysadmin"
    others = [number for number, node in bus.nodes.items() if node.logged(LogEvent.NODE_SHUT_DOWN)]
    assert others == list(range(2, nodes + 1))


@in_one_test("answer", ["veto", "disconnect", "silence", "second signal"])
def test_signal_waits_for_voters_but_cannot_be_vetoed(answer: str) -> None:
    bus, signal = cluster(2), ShutDown(reason="signal", clean=True, status=0)
    voter = Voter(bus)
    bus.nodes[NodeId(1)].tell(signal)
    assert stopped(bus) is None
    assert voter.asked == [(CsError.OK, ShutdownFlag.REGARDLESS)]
    if answer == "veto":
        voter.vote(0)
    elif answer == "disconnect":
        voter.die()
    elif answer == "silence":
        bus.wait(6 * SECOND)
    else:
        bus.nodes[NodeId(1)].tell(signal)
    assert stopped(bus) == signal


@in_one_test(
    ("flag", "answers", "outcome"),
    [
        (ShutdownFlag.REQUEST, (1, 1), CsError.OK),
        (ShutdownFlag.REQUEST, (1, 0), CsError.BUSY),
        (ShutdownFlag.REGARDLESS, (0, 0), CsError.OK),
    ],
)
def test_one_veto_blocks_shutdown_unless_regardless(
    flag: int, answers: tuple[int, ...], outcome: int
) -> None:
    bus = cluster(1)
    requester, voters = Voter(bus), [Voter(bus) for _ in answers]
    assert requester.ask(cfg.encode_tryshutdown(flag)) is None
    assert decode_status(Voter(bus).get(cfg.encode_tryshutdown(flag))) == CsError.EXIST
    for voter, answer in zip(voters, answers, strict=True):
        assert voter.asked == [(CsError.OK, flag)]
        assert voter.vote(answer) == CsError.OK
    assert requester.asked == []
    assert requester.outcome == outcome
    assert (stopped(bus) is not None) is (outcome == CsError.OK)
    assert voters[0].vote(1) == CsError.ACCESS


def test_immediate_shutdown_skips_vote() -> None:
    bus = cluster(1)
    voter = Voter(bus)
    answer = Voter(bus, tracks=False).get(cfg.encode_tryshutdown(ShutdownFlag.IMMEDIATE))
    assert decode_status(answer) == CsError.OK
    assert voter.asked == []
    assert stopped(bus) is not None


def test_disconnected_voter_consents() -> None:
    bus = cluster(1)
    voter, requester = Voter(bus), Voter(bus)
    requester.ask(cfg.encode_tryshutdown(0))
    voter.die()
    assert requester.outcome == CsError.OK
    assert stopped(bus) is not None


def test_vote_is_cancelled_when_requester_disconnects() -> None:
    bus = cluster(1)
    voter, requester = Voter(bus), Voter(bus)
    requester.ask(cfg.encode_tryshutdown(0))
    requester.die()
    assert voter.vote(1) == CsError.ACCESS
    assert stopped(bus) is None


@in_one_test(("timeout_ms", "due"), [(None, 5 * SECOND), (250, 250 * MS)])
def test_vote_timeout_counts_as_veto(timeout_ms: int | None, due: int) -> None:
    bus = cluster(1)
    node = bus.nodes[NodeId(1)]
    if timeout_ms is not None:
        MapClient(bus).put(b"cfg.shutdown_timeout", ValueType.UINT32, timeout_ms)
    voter, requester = Voter(bus), Voter(bus)
    requester.ask(cfg.encode_tryshutdown(0))
    assert node.core.deadline() == due
    node.core.expire(Nanos(due))
    node.flush()
    assert voter.asked[-1] == (CsError.TIMEOUT, 0)
    assert requester.outcome == CsError.BUSY
    assert stopped(bus) is None


def test_shutdown_requires_admin_role() -> None:
    bus = cluster(1)
    MapClient(bus).put(b"uidgid.uid.5", ValueType.UINT8, 1)
    voter = Voter(bus, uid=5)
    assert decode_status(voter.get(cfg.encode_tryshutdown(0))) == CsError.ACCESS
    assert stopped(bus) is None
