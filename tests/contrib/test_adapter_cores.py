"""The parts of the adapters that need neither Django nor tooz, on a client of a real member."""

from collections.abc import Iterator
from typing import Any

import pytest

from unisono import blocking, testing
from unisono.contrib._common import read_snapshot, to_url
from unisono.contrib._tooz import GroupWatch, key_of, last_id
from unisono.store.client.url import resolve_url


@pytest.fixture
def entries() -> Iterator[Any]:
    with testing.Store() as store, store.connect_blocking(timeout=60) as client:
        yield client.open("entries", blocking.Dict)


def overflow_history(entries: Any) -> None:
    start = entries.revision()
    for _ in range(8):
        entries.set("other", bytes(800_000))
    with pytest.raises(blocking.Compacted):
        entries.watch(after=start).poll()


def test_location_is_a_url_or_addresses() -> None:
    assert to_url("") == to_url([]) == to_url(None) == "unisono://"
    assert resolve_url(to_url(["a:1", "b:1"]), {}).addresses == ("a:1", "b:1")
    for url in ("tls://a:1,b:1/shop", "unix:", "unix:/a,unix:/b", "daemon:"):
        assert to_url(url) == url


@pytest.mark.long
@pytest.mark.parametrize("is_compacted", [False, True])
def test_snapshot_is_not_torn_between_pages(entries: Any, is_compacted: bool) -> None:
    entries.update({"p/a": 0, "p/gone": 0, "p/large": bytes(300_000), "p/z": 0})
    make_entry = entries._make_entry

    def write_after_first_page(row: Any) -> Any:
        if entries.contains("p/gone"):
            entries.transaction(put={"p/a": 1, "p/b": 1, "p/z": 1}, delete=["p/gone"])
            if is_compacted:
                overflow_history(entries)
        return make_entry(row)

    entries._make_entry = write_after_first_page
    snapshot = read_snapshot(entries, "p/")
    assert snapshot == (entries.revision(), {each.key: each for each in entries.entries("p/")})


@pytest.mark.parametrize("is_compacted", [False, True])
def test_group_watch_reports_a_restart(entries: Any, is_compacted: bool) -> None:
    entries.transaction(put=dict.fromkeys(["m/gone", "m/restarted", "m/same", "m/updated"], 0))
    watch = GroupWatch(entries, "m/")
    entries.transaction(delete=["m/gone", "m/restarted"])
    for key in ("m/new", "m/restarted", "m/updated", "other"):
        entries.set(key, 1)
    if is_compacted:
        overflow_history(entries)
    assert [(change.kind, change.key[2:]) for change in watch.poll()] == [
        ("leave", "gone"),
        ("leave", "restarted"),
        ("join", "new"),
        ("join", "restarted"),
        ("update", "updated"),
    ]
    assert watch.poll() == []
    assert watch.values == dict(entries.items("m/"))


def test_ids_map_to_keys_one_to_one() -> None:
    for name in (b"a", b"a/b", b"a%2Fb", b"\xff", b""):
        assert last_id(key_of("member", b"g/", name)) == name
    assert not key_of("member", "a/b", "c").startswith(key_of("member", "a", ""))
