"""Proxies and mirrors in the blocking API, with a real member."""

import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.replicated.classes.seats import Guest, Seats, SoldOut
from unisono import LeaseLost, UsageError, blocking

WORKER = """
import os, sys
from tests.replicated.classes.seats import Seats
from unisono import blocking

with blocking.connect(sys.argv[1]) as cluster:
    proxy = cluster.open("seats", Seats)
    assert proxy.book() == proxy.count() == 1
    assert not {"asyncio", "unisono.replicated._log"} & {*sys.modules}
    mirror = cluster.mirror("seats", Seats)
    if not os.fork():
        os._exit((mirror.book(), proxy.book(), mirror.latest().sold) != (2, 3, 3))
    assert os.wait()[1] == 0
    assert mirror.book() == 4
"""


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"unix:{tmp_path}/s"


@pytest.fixture
def member(url: str) -> Iterator[blocking.Cluster]:
    with blocking.embedded("classes", serve=[url], classes=[Seats]) as cluster:
        yield cluster


@pytest.mark.parametrize("is_embedded", [True, False])
def test_threads_share_a_proxy_and_a_mirror(
    member: blocking.Cluster, url: str, is_embedded: bool
) -> None:
    with blocking.connect(url) as client, ThreadPoolExecutor(4) as pool:
        cluster = member if is_embedded else client
        proxy: Any = cluster.open("seats", Seats)
        mirror: Any = cluster.mirror("seats", Seats)
        changes = mirror.changes()
        assert sorted(pool.map(lambda each: each.book(), [proxy, mirror] * 20)) == [*range(1, 41)]
        assert next(changes).result == 1
        for each in (proxy, mirror):
            assert each.count() == 40
            with pytest.raises(SoldOut):
                each.book(10_000)
            with cluster.fenced(7), pytest.raises(LeaseLost):
                each.book()
        proxy.note(Guest("ann"), "aisle")
        with cluster.lock("seats"), mirror:
            mirror.notes.clear()  # a copy
            assert (mirror.notes, len(mirror)) == ({"ann": "aisle"}, 40)
            assert mirror.until(mirror.describe) == "40 sold"
        with pytest.raises(UsageError, match="closed"):
            mirror.describe()


@pytest.mark.long
@pytest.mark.usefixtures("member")
def test_proxy_needs_no_event_loop_and_both_survive_a_fork(url: str) -> None:
    root = Path(__file__).parents[3]
    subprocess.run([sys.executable, "-c", WORKER, url], check=True, cwd=root, timeout=60)
