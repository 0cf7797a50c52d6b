"""Tests for the components of the simulator's secure stack and for its plans."""

from copy import deepcopy
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from tests.simulation.attacks import ATTACKS, is_harmless
from tests.simulation.campaign_cluster import CampaignFabric
from tests.simulation.fault import Fault, FaultWindow
from tests.simulation.fault_profiles import FaultProfileError
from tests.simulation.plan import SECURE, Plan, Request, draw_plan
from tests.simulation.run import run_plan, run_seed
from unisono._base.ids import MS, SECOND, NodeId
from unisono.engine.net.ust.sender_keys import CIPHERS
from unisono.engine.net.ust.wire import Header, PacketType
from unisono.testing.simulator import trace
from unisono.testing.simulator.html_report import Recorder
from unisono.testing.simulator.network import NetworkOptions, packet_type
from unisono.testing.simulator.scheduler import Scheduler
from unisono.testing.simulator.secure_cluster import RecordingCipher, SecureOptions, SimulatedKeys

ONE, TWO, THREE = NodeId(1), NodeId(2), NodeId(3)
QUIET_NETWORK = NetworkOptions(delay_min_ns=50_000, delay_mean_ns=10_000)


# -- the fabric -----------------------------------------------------------------------------------


def fabric(links: int = 2) -> tuple[CampaignFabric, Scheduler, list[tuple[NodeId, int, bytes]]]:
    scheduler = Scheduler()
    subject = CampaignFabric(scheduler, "test", QUIET_NETWORK, links)
    arrived: list[tuple[NodeId, int, bytes]] = []
    for node in (ONE, TWO):
        subject.attach(node, lambda link, packet, source: arrived.append((source, link, packet)))
    return subject, scheduler, arrived


def test_cutting_one_link_leaves_the_others_open() -> None:
    subject, scheduler, arrived = fabric()
    subject.planes[0].cut([(ONE, TWO)])
    subject.send(ONE, TWO, 0, b"lost")
    subject.send(ONE, TWO, 1, b"heard")
    subject.send(TWO, ONE, 0, b"the other way")
    scheduler.run_until(SECOND)
    assert sorted(arrived) == [(ONE, 1, b"heard"), (TWO, 0, b"the other way")]
    assert (subject.is_open(ONE, TWO, 0), subject.is_open(ONE, TWO, 1)) == (False, True)


def test_partition_affects_every_link() -> None:
    subject, scheduler, arrived = fabric()
    subject.partition([[ONE], [TWO]])
    for link in (0, 1):
        subject.send(ONE, TWO, link, b"lost")
    subject.join(subject.links_between([[ONE], [TWO]]))
    subject.send(ONE, TWO, 1, b"heard")
    scheduler.run_until(SECOND)
    assert arrived == [(ONE, 1, b"heard")]


def test_packet_above_path_mtu_is_dropped_silently() -> None:
    subject, scheduler, arrived = fabric()
    received: list[int] = []
    subject.listeners.append(lambda _source, _target, _link, packet: received.append(len(packet)))
    subject.max_payload[1] = 1_200
    for size in (1_200, 1_201):
        subject.send(ONE, TWO, 1, bytes(size))
    scheduler.run_until(SECOND)
    assert [len(packet) for _, _, packet in arrived] == [1_200]
    assert received == [1_200, 1_201]
    assert subject.too_large == 1


def test_packet_type_is_none_without_valid_header() -> None:
    header = Header(PacketType.PAIR, 0, 1, ONE, 0, 0).encode()
    assert packet_type(header) is PacketType.PAIR
    assert packet_type(header[:-1]) is None
    assert packet_type(b"\0" + header) is None


# -- keys and entropy -----------------------------------------------------------------------------


def test_keys_are_derived_from_the_seed() -> None:
    nodes = (ONE, TWO)
    first, again, other = (
        SimulatedKeys("1", nodes),
        SimulatedKeys("1", nodes),
        SimulatedKeys("2", nodes),
    )
    assert first.keys(1) == again.keys(1)
    assert len({first.keys(1).kid, first.keys(2).kid, other.keys(1).kid}) == 3
    assert first.static_keys(ONE)[TWO] == again.static_keys(ONE)[TWO]
    assert first.address(TWO, 1) == "10.1.0.2:5406"


def recording() -> tuple[RecordingCipher, list[Any]]:
    event_trace = trace.Trace()
    facts: list[Any] = []
    for kind in (trace.Secret, trace.Sealed):
        event_trace.listen(kind, facts.append)
    process = trace.Process(ONE, 1)
    return RecordingCipher(process, event_trace, lambda: 7, Random(1), CIPHERS["aes256"]), facts


def test_recording_cipher_reports_key_and_nonce() -> None:
    subject, facts = recording()
    key = subject.entropy(32)
    assert subject.entropy(12) != key[:12]
    subject.cipher(key).encrypt(bytes(12), b"text", b"")
    assert [type(fact).__name__ for fact in facts] == ["Secret", "Secret", "Sealed"]
    assert facts[-1] == (7, trace.Process(ONE, 1), key, bytes(12))


def test_identical_plaintexts_are_attributed_to_distinct_nonces() -> None:
    subject, _ = recording()
    aead = subject.cipher(bytes(32))
    nonces = [bytes(11) + bytes((number,)) for number in range(2)]
    for nonce in nonces:
        aead.decrypt(nonce, aead.encrypt(nonce, b"join", b""), b"")
    options = [subject.seal_of(b"join") for _ in range(3)]
    assert options[:2] == [bytes(32) + nonce for nonce in nonces]
    assert options[2] == options[0], "the third must be one that was named before"
    subject.reset_attribution()
    assert subject.seal_of(b"join") == options[0]
    assert subject.seal_of(b"other") == b""


def test_entropy_stream_is_not_copied_with_a_snapshot() -> None:
    subject, _ = recording()
    copied = deepcopy([subject.entropy])
    assert copied[0](8) != subject.entropy(8)


# -- plans -----------------------------------------------------------------------------------------


def test_every_fourth_seed_uses_secure_stack() -> None:
    stacks = [draw_plan(Request(seed)).stack for seed in range(40)]
    assert [seed for seed, stack in enumerate(stacks) if stack == SECURE] == list(range(3, 40, 4))
    clear = {draw_plan(Request(seed, stack="clear")).stack for seed in range(40)}
    assert clear == {"ring", "services"}


@pytest.mark.long
def test_secure_profiles_require_secure_stack() -> None:
    assert draw_plan(Request(1, profile="secure_attacks")).stack == SECURE
    with pytest.raises(FaultProfileError, match="secure_attacks requires stack secure, got ring"):
        draw_plan(Request(1, stack="ring", profile="secure_attacks"))
    drawn = {draw_plan(Request(seed, stack="clear")).profile for seed in range(60)}
    assert not drawn & {"secure_attacks", "links", "keys", "assault"}
    assert {"secure_attacks", "links", "keys", "assault", "everything"} <= {
        draw_plan(Request(seed, stack=SECURE)).profile for seed in range(100)
    }


def test_secure_plans_cover_links_modes_ciphers_and_frame_sizes() -> None:
    plans = [draw_plan(Request(seed, stack=SECURE)) for seed in range(60)]
    assert {plan.secure_options.links for plan in plans} == {1, 2, 3}
    assert {plan.secure_options.link_mode for plan in plans} == {"passive", "active", "rr"}
    assert {plan.secure_options.cipher for plan in plans} == set(CIPHERS)
    assert {plan.secure_options.has_node_keys for plan in plans} == {True, False}
    frames = [plan.settings.net_mtu_bytes for plan in plans]
    assert min(frames) < 1_500 < max(frames)
    assert draw_plan(Request(7, stack="services")).secure_options == SecureOptions()


def test_is_harmless_classifies_attacks() -> None:
    window = FaultWindow((ONE, TWO, THREE), 10 * SECOND, 300 * MS, 360 * MS, QUIET_NETWORK)
    harmless = {
        name
        for name, generator in ATTACKS.items()
        if all(
            is_harmless(each) for seed in range(20) for each in generator(Random(seed), window, 0)
        )
    }
    assert harmless == {
        "handshake_sieve", "drought", "rotation", "replay", "late_replay", "forgery", "redirect",
        "spoil", "flood", "hints",
    }  # fmt: skip
    assert is_harmless(Fault(0, "add_loss_filter", ("hello", 0, 0, 1.0)))
    assert not is_harmless(Fault(0, "add_loss_filter", ("group", 0, 0, 1.0)))


@pytest.mark.long
def test_harmless_attacks_do_not_change_the_view_sequence() -> None:
    plan = draw_plan(Request(7, stack=SECURE, profile="secure_attacks"))
    assert plan.faults
    assert all(map(is_harmless, plan.faults))
    start = 2 * SECOND + max(time for time, _ in plan.starts)
    later = tuple(replace(fault, time=fault.time + start) for fault in plan.faults)
    length = start + plan.length_ns
    with_faults = replace(plan, faults=later, length_ns=length)
    assert views_of(with_faults) == views_of(replace(with_faults, faults=()))


def views_of(plan: Plan) -> dict[trace.Process, list[tuple[NodeId, ...]]]:
    """Run the plan and return the members of each process's regular views."""
    output: dict[trace.Process, list[tuple[NodeId, ...]]] = {}

    def watch(record: trace.Record) -> None:
        if isinstance(record, trace.Installed) and record.regular:
            output.setdefault(record.process, []).append(record.members)

    outcome = run_plan(plan, watch)
    assert outcome.ok, outcome.text
    return output


@pytest.mark.long
def test_recorder_sees_ring_datagrams_on_secure_stack() -> None:
    recorder = Recorder()
    outcome = run_seed(Request(58, 2, SECURE, "crashes"), recorder)
    document = recorder.document(outcome)
    assert len(document["tokens"]) > 10
    assert len(document["datagrams"]) > 10
