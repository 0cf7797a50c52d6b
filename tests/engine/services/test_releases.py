"""Members and clients of different releases: negotiation, status and reload."""

from dataclasses import dataclass, field, fields, replace

import pytest

from tests.engine.services.bus import Bus, StreamClient, cluster, settings
from tests.engine.services.test_reload import REQUEST, answer_to, node_of
from unisono._base.errors import CsError
from unisono._base.ids import NO_RING, NodeId
from unisono._base.levels import Levels
from unisono._base.version import VERSION
from unisono.engine.config.changes import (
    FINGERPRINTED,
    Change,
    Changes,
    ConfigurationRead,
    fingerprint,
)
from unisono.engine.config.settings import RingSettings
from unisono.engine.services import ServiceManager
from unisono.engine.wire import stream_protocol as stream
from unisono.engine.wire.announcement import RING_LEVELS, Announcement
from unisono.engine.wire.service import extension

LEVEL = RING_LEVELS.high
NEXT = Announcement(Levels(LEVEL, LEVEL + 1), "8.0.0")
DISTANT = Announcement(Levels(90, 91), "9.0.0")


def restart(bus: Bus, number: int, announcement: Announcement | None = None) -> set[int]:
    """Restart a node as another release, and return the levels that the members then use."""
    engine = ServiceManager(settings(number, len(bus.nodes)))
    engine._context.announcement = announcement or engine._context.announcement
    bus.crash(number, engine)
    bus.form(bus.nodes)
    bus.settle()
    return {node.engine.status()["ring_level"] for node in bus.nodes.values()}


def test_level_rises_with_the_last_upgrade_and_falls_with_the_first_rollback() -> None:
    bus = cluster(3)
    assert [restart(bus, number, NEXT) for number in (1, 2, 3)] == [{LEVEL}, {LEVEL}, {LEVEL + 1}]
    assert restart(bus, 2) == {LEVEL}
    status = node_of(bus, 1).engine.status()
    assert status["all_unisono"]
    assert [item["release"] for item in status["releases"]] == ["8.0.0", VERSION, "8.0.0"]


def test_ring_without_a_common_level_uses_no_extension() -> None:
    bus = cluster(2)
    assert restart(bus, 2, DISTANT) == {0}
    sender, receiver = bus.stream_client(1), bus.stream_client(2)
    assert sender.join(b"g") == receiver.join(b"g") == CsError.OK
    bus.settle()
    sender.send(b"data")
    bus.settle()
    assert len(receiver.messages) == 1
    assert node_of(bus, 2).engine.status()["messages"] == {"cpg": 1, "batches": 0}


def test_corosync_member_is_listed_as_such() -> None:
    status = node_of(cluster(2, corosync_ids=[2]), 1).engine.status()
    assert status["ring_level"] == 0
    assert [item["software"] for item in status["releases"]] == ["unisono", "corosync"]


def test_hello_of_a_later_release_is_understood() -> None:
    hello = extension.Hello(NO_RING, extension.SettingsFingerprints(1), NEXT)
    encoded = extension.encode_hello(hello)
    assert extension.decode_hello(memoryview(encoded + b"later fields")) == hello


def test_incompatible_client_is_refused() -> None:
    class OtherRelease(StreamClient):
        def send_hello(self) -> None:
            self.welcome = self.answer(stream.encode_hello(DISTANT))

    bus = cluster(1)
    client = OtherRelease(bus, node_of(bus, 1))
    assert client.welcome == stream.Incompatible(stream.THIS_PROCESS) and client.is_dropped


def test_client_of_the_next_release_gets_our_level() -> None:
    level = stream.STREAM_LEVELS.high
    hello = stream.encode_hello(Announcement(Levels(level, level + 1)))
    welcome = cluster(1).stream_client(1).answer(hello)
    assert isinstance(welcome, stream.Welcome) and welcome.level == level


def test_setting_of_a_later_release_does_not_change_the_fingerprint() -> None:
    @dataclass(frozen=True)
    class LaterRingSettings(RingSettings):
        added: int = field(default=0, metadata={"directive": "totem.added"})

    ours = replace(settings(1, 3), ring=RingSettings())
    assert fingerprint(replace(ours, ring=LaterRingSettings(added=5))) == fingerprint(ours)


def test_every_shared_setting_is_fingerprinted_or_exempt() -> None:
    """A new setting belongs in `exempt`, and in a new fingerprint if members must agree on it."""
    exempt = {
        "votes",  # the local node's own, which the nodelist covers
        "token_retransmit_count",  # it acts only through token_retransmit_ns
    }
    for section, names in FINGERPRINTED.items():
        part = fields(getattr(settings(1, 3), section))
        assert {item.name for item in part if "directive" in item.metadata} - exempt == set(names)


@pytest.mark.parametrize(
    ("directive", "unknown", "is_applied"),
    [
        ("totem.added", "totem.added", False),
        ("totem.interface 1 added", "totem.interface.added", False),
        ("totem.token", "totem.added", True),
    ],
)
def test_reload_cannot_change_a_setting_that_a_member_lacks(
    directive: str, unknown: str, is_applied: bool
) -> None:
    bus = cluster(2)
    client = bus.stream_client(1)
    client.ask(REQUEST)
    bus.settle()
    later, earlier = bus.nodes[NodeId(1)], bus.nodes[NodeId(2)]
    changes = Changes(later.engine.settings, (Change(directive, "0", "5"),))
    later.tell(ConfigurationRead(later.pending_reads.pop(), changes))
    unchanged = Changes(earlier.engine.settings)
    earlier.tell(ConfigurationRead(earlier.pending_reads.pop(), unchanged, unknown=(unknown,)))
    bus.settle()
    _, outcome = answer_to(client)
    assert outcome["is_applied"] == bool(later.changed) == is_applied
    if not is_applied:
        assert f"release {VERSION} does not have the setting {unknown}" in outcome["vetoes"]["2"]
