"""Values in chunks, on a client of a real member. Chunks are tiny, except in one test."""

import os
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

import pytest

from tests.rigs.processes.programs import wait_until
from unisono import blocking, testing
from unisono.contrib import _chunks
from unisono.contrib._chunks import LargeValues

OLD, NEW = b"old value.", b"the new value"


@pytest.fixture
def client() -> Iterator[blocking.Cluster]:
    with testing.Store() as store, store.connect_blocking(timeout=60) as client:
        yield client


@pytest.fixture
def values(client: blocking.Cluster, monkeypatch: pytest.MonkeyPatch) -> LargeValues:
    monkeypatch.setattr(_chunks, "CHUNK_BYTES", 4)
    return LargeValues(client, "values")


@pytest.mark.long
def test_values_and_batches_exceed_a_command(client: blocking.Cluster) -> None:
    values = LargeValues(client, "large")
    batch: dict[str, Any] = {f"short/{number}": number for number in range(2_100)}
    batch |= {f"{'é' * 900}{number}": bytes(4_000) for number in range(300)}
    batch["large"] = os.urandom(17_000_000)
    values.set_many(batch, 600)
    assert values.get_many(batch) == batch
    values.delete_many(batch)
    assert values.entries.count() == 0


def test_replaced_value_leaves_no_chunks(values: LargeValues) -> None:
    for value, keys in (OLD, 5), (NEW, 6), (b"tiny", 1), (OLD, 5):
        assert values.set("key", value)
        assert not values.set("key", NEW, if_revision=0)
        assert (values.get("key"), values.entries.count()) == (value, keys)
    assert values.delete("key") and not values.delete("key")
    assert values.entries.count() == 0


def test_chunks_share_the_ttl_of_their_key(values: LargeValues) -> None:
    values.set("key", OLD, 1000)
    assert {round(each.ttl or 0, -3) for each in values.entries.entries()} == {1000}
    assert values.expire("key", 0.01)
    wait_until(lambda: values.entries.count() == 0)


def test_reader_follows_an_overwrite(values: LargeValues) -> None:
    values.set("key", OLD)
    reference = values.entries.get("key")
    values.set("key", NEW)
    assert values.resolve("key", reference) == NEW


def test_missing_chunk_is_a_miss(values: LargeValues) -> None:
    values.set("key", OLD)
    values.entries.delete([*values.entries.items()][-1][0])
    assert values.get("key") is None


def test_racing_writers_leave_no_chunks(values: LargeValues) -> None:
    rival, transaction = LargeValues(values.cluster, "values"), values.entries.transaction
    races = [OLD, NEW]

    def lose_race(**changes: Any) -> int | None:
        if races:
            rival.set("key", races.pop())
        return transaction(**changes)

    with patch.object(values.entries, "transaction", lose_race):
        values.set("key", 1)
    assert dict(values.entries.items()) == {"key": 1}


def test_failed_writer_leaves_the_old_value(values: LargeValues) -> None:
    values.set("key", OLD)
    with patch.object(values, "_replace", side_effect=OSError), pytest.raises(OSError):
        values.set("key", NEW)
    assert (values.get("key"), values.entries.count()) == (OLD, 5)


def test_attachment_lasts_until_it_is_discarded(values: LargeValues) -> None:
    with values.attach(OLD) as reference:
        assert values.load(reference) == OLD
    assert values.load(reference) == OLD
    values.discard(reference)
    with values.attach(NEW) as reference:
        values.discard(reference)
    assert (values.load(reference), values.entries.count()) == (None, 0)


def test_attachment_that_lost_its_lease_is_not_confirmed(values: LargeValues) -> None:
    lease = values.cluster.grant_lease(600)
    with patch.object(type(values.cluster), "grant_lease", return_value=lease):
        with pytest.raises(blocking.CommitUnknown), values.attach(OLD):
            lease.revoke()
    assert values.entries.count() == 0
