"""Listing objects."""

from heapq import merge
from itertools import groupby, islice, takewhile
from operator import methodcaller

from unisono.replicated import _limits as limits
from unisono.replicated._state.catalog import Catalog, ObjectPage


def read_page(catalog: Catalog, start: bytes, prefixes: tuple[bytes, ...]) -> ObjectPage:
    """Return the next objects, of those whose names have one of `prefixes`."""
    starting_at = catalog.objects.names.starting_at
    ranges = (
        takewhile(methodcaller("startswith", each), starting_at(max(start, each)))
        for each in prefixes
    )
    names = (name for name, _ in groupby(merge(*ranges)))
    rows = [*map(catalog.summarize, islice(names, limits.OBJECT_PAGE_ROWS))]
    return ObjectPage(rows, next(names, None))
