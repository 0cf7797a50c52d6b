"""Tests of changing knet keys by reload. Each node advances on its own messages."""

from dataclasses import replace
from pathlib import Path

from tests.engine.commands.simulated_daemon import read_keys
from tests.engine.services.bus import Bus, Node, cluster
from tests.engine.services.test_cmap import MapClient
from unisono._base.config.value_type import ValueType
from unisono._base.errors import CsError
from unisono._base.ids import MS
from unisono._base.log_events import LogEvent
from unisono.engine.config.changes import (
    ConfigurationRead,
    CryptoReloaded,
    CryptoStep,
    CryptoStepDue,
    ReloadRequested,
    compare,
)
from unisono.engine.config.settings import (
    KNET,
    KnetSettings,
    LinkSettings,
    Settings,
    TransportSettings,
)
from unisono.engine.wire import stream_protocol as stream
from unisono.engine.wire.ipc.cmap import encode_set, encode_value

VECTORS = Path(__file__).parents[2] / "vectors"


def over_knet(settings: Settings, secret: bytes = b"former") -> Settings:
    knet = KnetSettings(cipher="aes256", hash="sha256", secret=secret)
    return replace(settings, transport=TransportSettings(KNET, "10.77.0.1", knet=knet))


def knet_cluster(size: int = 2, corosync_ids: tuple[int, ...] = ()) -> Bus:
    bus = cluster(size, corosync_ids=corosync_ids)
    for node in bus.nodes.values():
        node.engine._context.settings = over_knet(node.engine.settings)
    return bus


def read(node: Node, after: Settings) -> None:
    changes = compare(node.engine.settings, after)
    node.tell(ConfigurationRead(node.pending_reads.pop(0), changes))


def steps(node: Node) -> list[CryptoStep]:
    return [effect.step for effect in node.effects if isinstance(effect, CryptoStepDue)]


def test_new_key_is_switched_to_on_every_node() -> None:
    bus = knet_cluster()
    first = next(iter(bus.nodes.values()))
    first.tell(ReloadRequested())
    bus.settle()
    for node in bus.nodes.values():
        read(node, over_knet(node.engine.settings, b"next"))
    bus.settle()
    for node in bus.nodes.values():
        assert steps(node) == [CryptoStep.SWITCH, CryptoStep.FINISH]
        assert len(node.changed) == 1


def test_key_mismatch_aborts_reload_and_names_node() -> None:
    bus = knet_cluster(3)
    client = bus.stream_client(1)
    client.ask(stream.encode_query(5, stream.QueryType.RELOAD))
    bus.settle()
    for node, secret in zip(bus.nodes.values(), (b"next", b"former", b"next"), strict=True):
        read(node, over_knet(node.engine.settings, secret))
    bus.settle()
    for node in bus.nodes.values():
        assert (steps(node), node.changed) == ([], [])
        (refused,) = node.logged(LogEvent.RELOAD_VETOED)
        assert refused.a == 2
        assert "key would differ" in refused.text
    answer = stream.decode_to_client(memoryview(client.replies[-1]))
    assert isinstance(answer, stream.Answer)
    assert answer.error == CsError.INVALID_PARAM
    assert b"vetoed by node 2; nothing was changed on any node" in bytes(answer.body)


def test_nodes_switch_independently_in_mixed_ring() -> None:
    bus = knet_cluster(corosync_ids=(1,))
    first, second = bus.nodes.values()
    second.tell(ReloadRequested())
    read(second, over_knet(second.engine.settings, b"next"))  # the check before the order
    bus.settle()
    read(second, over_knet(second.engine.settings, b"next"))
    bus.settle()
    assert steps(second) == [CryptoStep.SWITCH, CryptoStep.FINISH]
    assert steps(first) == []  # it has not read its file yet


def with_other_token(settings: Settings) -> Settings:
    return replace(settings, ring=replace(settings.ring, token_timeout_ns=700 * MS))


def reloaded_keys(node: Node) -> list[bytes]:
    return [effect.knet.secret for effect in node.effects if isinstance(effect, CryptoReloaded)]


def test_every_reload_switches_to_the_key_in_the_file() -> None:
    """The transport may have adopted another key from its peers."""
    bus = knet_cluster()
    first = next(iter(bus.nodes.values()))
    first.tell(ReloadRequested())
    bus.settle()
    for node in bus.nodes.values():
        read(node, with_other_token(node.engine.settings))
    bus.settle()
    for node in bus.nodes.values():
        assert reloaded_keys(node) == [b"former"]
        assert steps(node) == [CryptoStep.SWITCH, CryptoStep.FINISH]


def test_write_to_cmap_does_not_restore_an_old_key() -> None:
    bus = knet_cluster(1)
    (node,) = bus.nodes.values()
    MapClient(bus).ask(encode_set(b"totem.token", ValueType.UINT32, (700).to_bytes(4, "little")))
    read(node, with_other_token(node.engine.settings))
    bus.settle()
    assert (len(node.changed), reloaded_keys(node), steps(node)) == (1, [], [])


def test_interrupted_reload_does_not_restore_an_old_key() -> None:
    """Node 3 completes the reload after a partition, during which the key may have changed."""
    bus = knet_cluster(3)
    first, second, third = bus.nodes.values()
    first.tell(ReloadRequested())
    bus.settle()
    for node in bus.nodes.values():
        read(node, with_other_token(node.engine.settings))
    bus.form((1, 2), (3,))
    bus.settle()
    for node in (first, second):
        read(node, with_other_token(node.engine.settings))
    bus.settle()
    assert third.changed == []
    bus.form((1, 2, 3))
    bus.settle()
    assert (len(third.changed), reloaded_keys(third), steps(third)) == (1, [], [])


def test_cmap_knet_keys_match_corosync() -> None:
    corosync = read_keys((VECTORS / "tools" / "cmapctl-all.txt").read_text())
    link = LinkSettings(0, 5405, ping_interval_ns=412 * MS, ping_timeout_ns=825 * MS)
    engine = next(iter(knet_cluster().nodes.values())).engine
    transport = TransportSettings(KNET, "10.77.0.1", knet=KnetSettings(links=(link,)))
    engine._context.settings = replace(engine.settings, transport=transport)
    shown = {
        name: (int(kind), encode_value(kind, value))
        for name, kind, value in engine.cmap._providers["runtime.config.totem."]()
    }
    names = {
        name for name in corosync if name.startswith("runtime.config.totem.") and "knet" in name
    }
    assert len(names) == 7
    assert {name: shown[name] for name in names} == {name: corosync[name] for name in names}
