"""Which connection makes room for a new one."""

import resource

import pytest

from unisono._os.lobby import Lobby, limit_descriptors, source_of


def test_busiest_source_loses_its_oldest() -> None:
    lobby = Lobby[str](3)
    assert [lobby.enter(name, name[0]) for name in ("a1", "b1", "b2", "b2")] == [None] * 4
    assert [lobby.enter(name, name[0]) for name in ("b3", "c1", "d1")] == ["b1", "b2", "a1"]
    lobby.leave("c1")
    lobby.leave("c1")
    assert [*lobby.sources] == ["b3", "d1"]


def test_ipv6_network_is_one_source() -> None:
    assert source_of("2001:db8::1") == source_of("2001:db8::2%eth0") != source_of("2001:db8:1::1")
    hosts = "192.0.2.1", "192.0.2.2", "::ffff:192.0.2.3", "::ffff:192.0.2.4", "3", ""
    assert len({*map(source_of, hosts)}) == len(hosts)


@pytest.mark.parametrize(
    ("limit", "count"), [(4, 1), (256, 32), (65_536, 100), (resource.RLIM_INFINITY, 100)]
)
def test_share_of_descriptors(limit: int, count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _kind: (limit, limit))
    assert limit_descriptors(100, 1 / 8) == count
