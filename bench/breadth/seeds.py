"""Snapshots of large states, which take seconds to make where writing them would take minutes.

They come from real commands on one catalog, or repeat the records of one key or one object.
"""

import time
from collections.abc import Iterator
from itertools import islice

from msgspec import msgpack
from msgspec.structs import replace

from bench.breadth.data import batches
from tests.store.support.lab import NAME, Requests
from unisono.store.state.object_table import IMAGE_TAG, OBJECT_TAG, decode_object
from unisono.store.state.operations import Tick
from unisono.store.state.store_clock import STORE_CLOCK
from unisono.store.state.tables import PAGE_ENTRIES_MAX, KeyTable
from unisono.store.wire.plain_values import decode_unchecked, encode

PAGE_ENTRIES = PAGE_ENTRIES_MAX * 7 // 10
"""Keys that arrive in a random order fill the pages of a B-tree that far."""
JOBS_PER_BATCH = 100


def object_name(number: int) -> str:
    """Return a name that is as long as `NAME`, since that counts against the quota."""
    return f"{number:0{len(NAME)}}"


def many_dicts(count: int, value: object, ttl: int | None) -> Iterator[bytes]:
    """Yield Dicts with one key, whose timer is running if it has one, and no watch history."""
    log = Requests()
    log.call(("put", "k", encode(value), ttl and 1000 * ttl))
    catalog = log.catalogs[0]
    if ttl:
        log.append(Tick(STORE_CLOCK, catalog.objects.clock.tick_id, 0, 2**62, time.time_ns()))
    log.items.drop_history()
    catalog.objects.on_changed(catalog.objects[NAME], 0)
    records = [*catalog.snapshot()]
    yield from (each for each in records if each[:1] not in (OBJECT_TAG, IMAGE_TAG))
    first, *image = (each for each in records if each[:1] in (OBJECT_TAG, IMAGE_TAG))
    head = decode_object(first[1:])
    for number in range(count):
        row = replace(head.row, name=object_name(number).encode())
        yield OBJECT_TAG + msgpack.encode(replace(head, row=row))
        yield from image


def one_dict(count: int) -> Iterator[bytes]:
    """Return the Dict `NAME`, whose keys are spread like those of `data.key`."""
    log = Requests()
    log.call(("put", "a", encode(1)))
    head, page, *_ = log.items.snapshot()
    *labels, (entry,), _, cells = decode_unchecked(page)
    rest, loader = entry.removeprefix(KeyTable.pack("a")), log.items.load()
    heads = (b"k%016x\0" % number for number in range(0, 2**64, 2**64 // count + 1))
    loader.add(head)
    while some := [*islice(heads, PAGE_ENTRIES)]:
        loader.add(encode([*labels, [x + rest for x in some], some[0], cells * len(some)]))
    log.call(("delete", "a"))
    return log.catalogs[0].snapshot()


def one_queue(count: int, value: object) -> Iterator[bytes]:
    """Return the Queue `NAME`, with ready jobs of two priorities."""
    log = Requests()
    for number, batch in enumerate(batches(count, JOBS_PER_BATCH)):
        log.call(*[("put", encode(value), 0, 5, 1000, number % 2)] * len(batch), kind="Queue")
    return log.catalogs[0].snapshot()
