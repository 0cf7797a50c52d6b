"""`unisono admin show` gets an object from a running member in short steps."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.store.support.lab import NAME, Requests
from unisono.replication.admin import Downloads
from unisono.store.server.admin import contents
from unisono.store.server.admin.contents import stream_json
from unisono.store.state.operations import Evict
from unisono.store.wire.json_values import to_json
from unisono.store.wire.keys import encode_key
from unisono.store.wire.plain_values import encode

MANY = [f"{number:04}" for number in range(2_500)]


@pytest.mark.parametrize(
    "keys", [[], ["a"], ["$date"], ["$date", "a"], [1], ["\ud800\udc00", "a"], MANY, [*MANY, (1,)]]
)
def test_dict_is_shown_as_it_is_offline_and_as_it_was_at_the_call(keys: list[Any]) -> None:
    log = Requests()
    log.call(("put", "gone", b"\1"), ("delete", "gone"))
    log.call(("update", {encode_key(key): encode([b"x", key]) for key in keys}))
    expected = to_json(log.catalogs[0].export(NAME))
    pieces = stream_json(log.catalogs[0], NAME.decode())
    log.call(("put", "later", b"\1"))
    assert b"".join(pieces).decode().lstrip() == expected


@pytest.mark.parametrize(
    ("kind", "calls"),
    [
        ("Counter", [("add", 3)]),
        ("Set", [("add", "a"), ("add", "b")]),
        ("Queue", [("put", b"\1", 0, 5, 0), ("put", b"\2", 0, 5, 0), ("reserve", 1, None)]),
    ],
)
def test_other_types_are_shown_also_after_a_holder_has_gone(kind: str, calls: list[Any]) -> None:
    log = Requests()
    log.call(*calls, kind=kind)
    (catalog,) = log.catalogs
    expected, pieces = to_json(catalog.export(NAME)), stream_json(catalog, NAME.decode())
    log.append(Evict(*catalog.leases.live))
    assert b"".join(pieces).decode() == expected


async def test_each_part_of_the_download_decodes_one_page(monkeypatch: pytest.MonkeyPatch) -> None:
    log, counts, downloads = Requests(), list[int](), Downloads()
    log.call(("update", dict.fromkeys(MANY, b"\1")))

    def count(_item: object, _depth: int) -> None:
        counts[-1] += 1

    def read() -> Iterator[bytes]:
        ticket = downloads.open(stream_json(log.catalogs[0], NAME.decode()))
        for number in range(len(MANY)):
            counts.append(0)
            yield downloads.read(ticket, number)

    monkeypatch.setattr(contents, "pack", count)
    assert b"".join(iter(read().__next__, b"")).endswith(b'"2499": 1}')
    assert (sum(counts), max(counts)) == (len(MANY), 1_000)
