#!/usr/bin/env bash
# Django 5.2.20: overwriting a key of a full cache evicts other keys, and MAX_ENTRIES is not always a limit.
#
# The local-memory and file backends cull before they look at the key, so a write that needs no room still discards a
# third of the entries. They cull `entries // CULL_FREQUENCY` keys, which is none if CULL_FREQUENCY exceeds MAX_ENTRIES;
# the cache then grows to CULL_FREQUENCY entries.
cd "$(dirname "$0")"
packages=(django==5.2.20)
. ./python.sh
observe <<'END'
from django.core.cache.backends.filebased import FileBasedCache
from django.core.cache.backends.locmem import LocMemCache

for backend in (LocMemCache, FileBasedCache):
    cache = backend("full", {"OPTIONS": {"MAX_ENTRIES": 30}})
    keys = [f"key{number}" for number in range(30)]
    cache.set_many(dict.fromkeys(keys, 0))
    expect(f"{backend.__name__}, entries when full", len(cache.get_many(keys)), 30)
    cache.set("key29", 1)
    expect(f"{backend.__name__}, others lost by an overwrite", len(cache.get_many(keys)) in (20, 21), True)

    cache = backend("small", {"OPTIONS": {"MAX_ENTRIES": 5, "CULL_FREQUENCY": 20}})
    cache.set_many(dict.fromkeys(keys, 0))
    expect(f"{backend.__name__}, entries with MAX_ENTRIES=5", len(cache.get_many(keys)), 20)
END
