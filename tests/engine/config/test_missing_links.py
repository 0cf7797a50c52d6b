"""Tests of nodes that have only some of their links when the configuration is read."""

from dataclasses import replace

import pytest

from tests.engine.config.hosts import StaticResolver
from tests.engine.config.texts import HOST, conf, errors_of, node, read
from unisono.engine.config import load
from unisono.engine.config.changes import compare

TRANSPORTS = pytest.mark.parametrize("transport", ["ust", "knet"])


def two_links(transport: str, own: str, peer: str = "198.51.100.2") -> str:
    """Return a file in which link 1 works, and link 0 has the given addresses."""
    nodes = node(own, 1, "name: a\nring1_addr: 192.0.2.1")
    return conf(nodes=nodes + node(peer, 2, "name: b\nring1_addr: 192.0.2.2"), transport=transport)


@TRANSPORTS
@pytest.mark.parametrize(
    ("own", "peer"),
    [
        ("198.51.100.1", "198.51.100.2"),
        ("a-0", "198.51.100.2"),
        ("a-0", "b-0"),
        ("fe80::1", "fe80::2"),
    ],
)
def test_node_finds_itself_without_link_0(transport: str, own: str, peer: str) -> None:
    loaded = read(two_links(transport, own, peer))
    linked = loaded.settings.transport.linked
    assert linked is not None
    assert (loaded.settings.node_id, [link.number for link in linked.links]) == (1, [0, 1])
    assert any("link 0 is down until" in warning for warning in loaded.warnings)


@TRANSPORTS
def test_node_without_any_usable_link_is_rejected(transport: str) -> None:
    assert errors_of(two_links(transport, "a-0"), replace(HOST, addresses=(), node_id=1))


def test_node_id_is_never_derived_from_a_later_link() -> None:
    (error,) = errors_of(conf(nodes=node("a-0", None, "ring1_addr: 192.0.2.1"), transport="ust"))
    assert "cannot resolve a-0" in error


@TRANSPORTS
def test_reload_adds_resolved_addresses_and_keeps_known_ones(transport: str) -> None:
    text = two_links(transport, "a-0", "b-0")
    resolver = StaticResolver({"a-0": ("198.51.100.1",), "b-0": ("198.51.100.2",)})
    unresolved, resolved = read(text).settings, load(text, "f", [], resolver, HOST).settings
    for changes in (compare(unresolved, resolved), compare(resolved, unresolved)):
        assert (changes.settings.nodes, changes.refused) == (resolved.nodes, {})
