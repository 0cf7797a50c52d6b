"""Tests that an on-demand blackbox dump does not delay the token (requirement BB11)."""

import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path

import pytest

from tests.interop.blackbox.crashes import (
    await_event,
    children,
    close_clients,
    start_client,
    suspended,
)
from tests.interop.engine.rings import assert_load_ordered
from tests.rigs.namespaces.network import inside
from tests.rigs.namespaces.ring import LONG_TIMEOUTS, RingLab
from tests.rigs.namespaces.secure import secure
from unisono._base.limits import MIB
from unisono._base.log_events import LogEvent
from unisono.blackbox.dump import decode_dump
from unisono.cli.blackbox import request_dump

pytestmark = pytest.mark.root

NODE = 2
PER_SECOND = 50_000
RING_BYTES = 8 * MIB
DELAY_MS_MAX = 5.0
ROUNDS = 9
ROUND_SECONDS = 1.1
"""Interval between dumps. The daemon accepts at most one request per second."""
ATTEMPTS_MAX = 3
VISITS = {LogEvent.TOKEN_VISITED, LogEvent.TOKEN_USED}
Period = tuple[int, int]


def longest_gap_ms(times: list[int], period: Period) -> float:
    """Return the longest gap between token events that overlaps the period."""
    start, end = period
    gaps = [after - before for before, after in pairwise(times) if after > start and before < end]
    return max(gaps) / 1e6


def timed_dump(lab: RingLab) -> tuple[Period, Path]:
    """Request a dump, and return the period that it took and the dump's path."""
    host = lab.network.host(NODE)
    with inside(host.pid):
        start = time.monotonic_ns()
        path = request_dump(None)
        period = (start, time.monotonic_ns())
    file = host.path(str(path))
    assert file.stat().st_size >= RING_BYTES
    return period, file


def delays(lab: RingLab) -> tuple[list[float], list[float]]:
    """Return the longest token gaps during dumps and during equally long control periods."""
    periods: list[Period] = []
    for _ in range(ROUNDS):
        time.sleep(ROUND_SECONDS)  # also separates consecutive attempts
        periods.append(timed_dump(lab)[0])
    time.sleep(ROUND_SECONDS)
    dump = decode_dump(timed_dump(lab)[1].read_bytes())
    times = [record.monotonic_ns for record in dump.records if record.event in VISITS]
    assert times[0] < periods[0][0]
    half = int(ROUND_SECONDS / 2 * 1e9)
    quiet = [(start + half, end + half) for start, end in periods]
    return (
        [longest_gap_ms(times, period) for period in periods],
        [longest_gap_ms(times, period) for period in quiet],
    )


def test_bb11_stalled_dump_writer_does_not_block_ring() -> None:
    with secure("uuu", totem=LONG_TIMEOUTS, logging={"blackbox_bytes": RING_BYTES}) as lab:
        lab.form()
        (dumper,) = children(lab.daemons[NODE].pid)
        with ThreadPoolExecutor(1) as pool:
            with suspended(dumper):
                future = pool.submit(timed_dump, lab)
                assert_load_ordered(lab)
                assert not future.done()
            future.result()


@pytest.mark.slow
def test_bb11_large_dump_under_load_does_not_delay_token(
    record_property: Callable[[str, object], None],
) -> None:
    """Compare the median token gap with and without a dump of 8 MiB.

    Single measurements are noisy because five processes may share two cores, so the test uses
    medians and a few attempts. Only one client sends, which keeps the token at the measured daemon;
    otherwise the other daemons would contribute to the gaps.
    """
    seen = []
    with secure("uuu", logging={"blackbox_bytes": RING_BYTES}) as lab:
        lab.form()
        close_clients(lab)
        lab.clients[NODE] = client = start_client(lab, NODE, "load", "load", PER_SECOND)
        await_event(client, "delivered")
        for _ in range(ATTEMPTS_MAX):
            dumping, quiet = delays(lab)
            seen.append((dumping, quiet))
            print(f"longest gaps in ms while a dump is made {dumping}, without {quiet}")
            if statistics.median(dumping) - statistics.median(quiet) <= DELAY_MS_MAX:
                break
        else:
            pytest.fail(f"longest gaps in ms with and without a dump: {seen}")
        record_property("ms with a dump", round(statistics.median(dumping), 2))
        record_property("ms without", round(statistics.median(quiet), 2))
