"""Tests of the daemon's knet transport: key changes, link changes and statistics."""

from dataclasses import replace
from typing import Any

import pytest

from tests.engine.daemon.conftest import LONG_TIMEOUTS, PORT, Ring
from tests.support.loopback import LOOP
from unisono._base.ids import MS
from unisono._base.log_events import LogEvent
from unisono.engine.config.settings import (
    KNET,
    KnetSettings,
    LinkSettings,
    Settings,
    TransportSettings,
)

OLD_SECRET = bytes(range(128))


def knet_transport(node: int, **changes: Any) -> TransportSettings:
    timing = {"ping_interval_ns": 10 * MS, "ping_timeout_ns": 30_000 * MS}
    links = tuple(LinkSettings(number, PORT + number, **timing) for number in (0, 1))
    crypto = {"cipher": "aes256", "hash": "sha256", "secret": OLD_SECRET, "links": links[:1]}
    return TransportSettings(KNET, f"{LOOP}.0.{node}", knet=KnetSettings(**(crypto | changes)))


async def form(ring: Ring) -> None:
    for number in (1, 2, 3):
        ring.make(number, transport=knet_transport(number), ring=LONG_TIMEOUTS).start()
    await ring.until_agreed(1, 2, 3)


def set_reload(ring: Ring, change: Any) -> None:
    """Make each node reload its current settings with `change` applied."""
    for number, node in ring.nodes.items():
        ring.files[number] = lambda _settings, node=node: change(node._settings)


async def reload(ring: Ring) -> None:
    node = ring.nodes[2]
    before = len(node.texts(LogEvent.RELOAD_ENDED))
    node.on_sighup()
    await node.until(lambda: len(node.texts(LogEvent.RELOAD_ENDED)) > before)
    assert node.texts(LogEvent.RELOAD_ENDED)[-1] == "done"


@pytest.mark.long
async def test_reload_changes_keys_without_reforming_the_ring(
    ring: Ring,
) -> None:
    await form(ring)
    formed = [node.status_report()["ring"] for node in ring.nodes.values()]

    def other_keys(settings: Settings) -> Settings:
        changed = {"cipher": "aes128", "hash": "sha1", "secret": OLD_SECRET[::-1]}
        assert settings.transport.knet is not None
        knet = replace(settings.transport.knet, **changed)
        return replace(settings, transport=replace(settings.transport, knet=knet))

    set_reload(ring, other_keys)
    await reload(ring)
    for node in ring.nodes.values():
        await node.until(
            lambda node=node: node.status_report()["transport"]["crypto"] == "aes128/sha1"
        )
    assert [node.status_report()["ring"] for node in ring.nodes.values()] == formed
    assert all(
        node.status_report()["transport"]["complaints"] == [] for node in ring.nodes.values()
    )


@pytest.mark.long
async def test_reload_reverts_a_key_that_was_adopted_from_peers(ring: Ring) -> None:
    """Node 3 has missed the reload that enabled encryption, so disabling it changes no setting."""
    plaintext = {"cipher": "none", "hash": "none", "secret": b""}
    for number in (1, 2):
        ring.make(number, transport=knet_transport(number), ring=LONG_TIMEOUTS).start()
    late = ring.make(3, transport=knet_transport(3, **plaintext), ring=LONG_TIMEOUTS)
    set_reload(ring, lambda old: replace(old, transport=knet_transport(old.node_id)))
    late.start()
    await ring.until_agreed(1, 2, 3)
    assert late.status_report()["transport"]["crypto"] == "aes256/sha256"

    set_reload(ring, lambda old: replace(old, transport=knet_transport(old.node_id, **plaintext)))
    await reload(ring)
    await ring.until(lambda: late.status_report()["transport"]["crypto"] == "none")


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
        return replace(
            settings, nodes=nodes, transport=knet_transport(settings.node_id, links=links)
        )

    def links_of(node: Any) -> list[dict[int, bool]]:
        peers = node._services.cfg.link_states().values()
        return [{number: state.is_up for number, state in links.items()} for links in peers]

    set_reload(ring, lambda settings: with_links(settings, 0, 1))
    await reload(ring)
    for node in ring.nodes.values():
        await node.until(lambda node=node: links_of(node) == [{0: True, 1: True}] * 2)
    set_reload(ring, lambda settings: with_links(settings, 1))
    await reload(ring)
    for node in ring.nodes.values():
        await node.until(lambda node=node: links_of(node) == [{1: True}] * 2)
    await ring.until_agreed(1, 2, 3)


async def test_clearing_statistics_resets_counters_but_not_gauges(ring: Ring) -> None:
    await form(ring)
    node = ring.nodes[1]
    source = node._services.cmap.statistics.sources["knet"]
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
