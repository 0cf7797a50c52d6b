"""Tests of the daemon's knet transport: key changes, link changes and statistics."""

from dataclasses import replace
from typing import Any

from tests.engine.daemon.conftest import PATIENT, PORT, Ring
from tests.engine.daemon.places import LOOP
from unisono._base.config.settings import (
    KNET,
    KnetSettings,
    LinkSettings,
    Settings,
    TransportSettings,
)
from unisono._base.ids import MS
from unisono._base.log_events import LogEvent

FORMER = bytes(range(128))


def over_knet(node: int, **changes: Any) -> TransportSettings:
    beat = {"ping_interval_ns": 50 * MS, "ping_timeout_ns": 500 * MS}
    links = tuple(LinkSettings(number, PORT + number, **beat) for number in (0, 1))
    crypto = {"cipher": "aes256", "hash": "sha256", "secret": FORMER, "links": links[:1]}
    return TransportSettings(KNET, f"{LOOP}.0.{node}", knet=KnetSettings(**(crypto | changes)))


async def form(ring: Ring) -> None:
    for number in (1, 2, 3):
        ring.make(number, transport=over_knet(number), ring=PATIENT).start()
    await ring.until_agreed(1, 2, 3)


def read_again(ring: Ring, change: Any) -> None:
    """Make each node reload its current settings with `change` applied."""
    for number, node in ring.nodes.items():
        ring.files[number] = lambda _settings, node=node: change(node._settings)


async def reload(ring: Ring) -> None:
    node = ring.nodes[2]
    before = len(node.texts(LogEvent.RELOAD_ENDED))
    node.hang_up()
    await node.until(lambda: len(node.texts(LogEvent.RELOAD_ENDED)) > before)
    assert node.texts(LogEvent.RELOAD_ENDED)[-1] == "done"


async def test_reload_changes_keys_without_reforming_the_ring(
    ring: Ring,
) -> None:
    await form(ring)
    formed = [node.facts()["ring"] for node in ring.nodes.values()]

    def other_keys(settings: Settings) -> Settings:
        changed = {"cipher": "aes128", "hash": "sha1", "secret": FORMER[::-1]}
        assert settings.transport.knet is not None
        knet = replace(settings.transport.knet, **changed)
        return replace(settings, transport=replace(settings.transport, knet=knet))

    read_again(ring, other_keys)
    await reload(ring)
    for node in ring.nodes.values():
        await node.until(lambda node=node: node.facts()["transport"]["crypto"] == "aes128/sha1")
    assert [node.facts()["ring"] for node in ring.nodes.values()] == formed
    assert all(node.facts()["transport"]["complaints"] == [] for node in ring.nodes.values())


async def test_reload_adds_and_removes_links(
    ring: Ring,
) -> None:
    await form(ring)

    def with_links(settings: Settings, *numbers: int) -> Settings:
        nodes = tuple(
            replace(
                node,
                addresses=tuple(
                    f"{LOOP}.{net}.{node.node_id}" if link in numbers else ""
                    for link, net in enumerate((0, 9))
                ),
            )
            for node in settings.nodes
        )
        assert settings.transport.knet is not None
        first = settings.transport.knet.links[0]
        links = tuple(replace(first, number=link, port=PORT + link) for link in numbers)
        return replace(settings, nodes=nodes, transport=over_knet(settings.node_id, links=links))

    read_again(ring, lambda settings: with_links(settings, 0, 1))
    await reload(ring)
    for node in ring.nodes.values():
        await node.until(
            lambda node=node: (
                len(node._engine.cfg.link_states()) == 4
                and all(state.is_up for state in node._engine.cfg.link_states().values())
            )
        )
    read_again(ring, lambda settings: with_links(settings, 1))
    await reload(ring)
    for node in ring.nodes.values():
        await node.until(lambda node=node: len(node._engine.cfg.link_states()) == 2)
        assert {link for _, link in node._engine.cfg.link_states()} == {1}
    await ring.until_agreed(1, 2, 3)


async def test_clearing_statistics_resets_counters_but_not_gauges(ring: Ring) -> None:
    await form(ring)
    node = ring.nodes[1]
    source = node._engine.cmap.statistics.sources["knet"]
    before = {name: value for name, _, value in source.keys("stats.knet.")}
    assert before["stats.knet.node2.link0.connected"] == 1
    assert before["stats.knet.node2.link0.tx_data_packets"] > 0
    assert list(source.keys("stats.srp.")) == []
    source.clear()
    after = {name: value for name, _, value in source.keys("stats.")}
    assert after.keys() == before.keys()
    assert after["stats.knet.node2.link0.connected"] == 1
    assert (
        after["stats.knet.node2.link0.rx_total_bytes"]
        < before["stats.knet.node2.link0.rx_total_bytes"]
    )
