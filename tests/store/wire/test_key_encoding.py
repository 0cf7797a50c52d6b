"""Keys whose hashes a client could choose never reach a member's dicts."""

from datetime import UTC, datetime, timedelta, timezone
from typing import Any
from uuid import UUID

import pytest

from tests.store.support.lab import (
    Members,
    Requests,
    open_items,
    simulate,
)
from unisono.store.wire.keys import decode_key, encode_key

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
KEYS = [None, True, 1, 2**70, 1.5, "1", "\ud800", b"1", UUID(int=1), NOON, NOON.date(), (1, ("a",))]


def test_keys_round_trip_and_equal_ones_match() -> None:
    assert [decode_key(encode_key(key)) for key in KEYS] == KEYS
    assert len({*map(encode_key, KEYS)}) == len(KEYS)
    elsewhere = NOON.astimezone(timezone(timedelta(hours=2)))
    assert encode_key((1.0, -0.0, elsewhere)) == encode_key((1, 0, NOON))


@pytest.mark.parametrize("key", [7, 1.5, (1, 2), UUID(int=1)], ids=str)
def test_members_refuse_keys_that_are_not_encoded(key: Any) -> None:
    for kind, call in ("Dict", ("put", key, b"\x01")), ("Set", ("add", key)):
        log = Requests()
        assert log.call(call, call, kind=kind) == ["UsageError"] * 2
        assert not log.catalogs[0].objects


def test_client_uses_every_kind_of_key() -> None:
    async def work(members: Members) -> None:
        async with open_items(members) as items:
            events = await items.watch()
            for key in KEYS:
                await items.set(key, 0, ttl=60)
                assert (await anext(events)).key == key
            assert sorted([repr(key) async for key, _ in items.items()]) == sorted(map(repr, KEYS))
            assert await items.increment(1.0) == await items.get(1) == 1
            with pytest.raises(KeyError, match=r"^7$"):
                await items.increment(7, create=False)

    simulate(work, size=1)
