"""A dump that is asked for does not keep the token waiting: requirement BB11, under load."""

import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path

import pytest

from tests.interop.attacker import inside
from tests.interop.crashes import (
    await_event,
    children,
    standing_still,
    start_client,
    without_clients,
)
from tests.interop.lab import PATIENT, Lab
from tests.interop.rings import assert_load_ordered
from tests.interop.secure_lab import secure
from unisono._base.limits import MIB
from unisono._base.log_events import LogEvent
from unisono._cli.blackbox import request_dump
from unisono._runtime.blackbox.wire.dump import decode_dump

pytestmark = pytest.mark.root

NODE = 2
PER_SECOND = 50_000
RING_BYTES = 8 * MIB
DELAY_MS_MAX = 5.0
ROUNDS = 9
ROUND_SECONDS = 1.1
"""Requests that come faster than one in a second are refused."""
ATTEMPTS_MAX = 3
VISITS = {LogEvent.TOKEN_VISITED, LogEvent.TOKEN_USED}
Period = tuple[int, int]


def longest_gap_ms(times: list[int], period: Period) -> float:
    """The longest time in which nothing was done with the token, of those in this period."""
    start, end = period
    gaps = [after - before for before, after in pairwise(times) if after > start and before < end]
    return max(gaps) / 1e6


def ask(lab: Lab) -> tuple[Period, Path]:
    """Have the daemon dump; from when to when that took, and the dump's file."""
    host = lab.network.host(NODE)
    with inside(host):
        start = time.monotonic_ns()
        path = request_dump(None)
        period = (start, time.monotonic_ns())
    file = host.path(str(path))
    assert file.stat().st_size >= RING_BYTES
    return period, file


def delays(lab: Lab) -> tuple[list[float], list[float]]:
    """The longest gaps in ms while dumps were made, and in periods as long without any."""
    periods: list[Period] = []
    for _ in range(ROUNDS):
        time.sleep(ROUND_SECONDS)  # also after the last one of another try
        periods.append(ask(lab)[0])
    time.sleep(ROUND_SECONDS)
    dump = decode_dump(ask(lab)[1].read_bytes())
    times = [record.monotonic_ns for record in dump.records if record.event in VISITS]
    assert times[0] < periods[0][0]
    half = int(ROUND_SECONDS / 2 * 1e9)
    quiet = [(start + half, end + half) for start, end in periods]
    return (
        [longest_gap_ms(times, period) for period in periods],
        [longest_gap_ms(times, period) for period in quiet],
    )


def test_bb11_dump_when_its_writer_stands_still_then_the_ring_goes_on() -> None:
    with secure("uuu", totem=PATIENT, logging={"blackbox_bytes": RING_BYTES}) as lab:
        lab.form()
        (dumper,) = children(lab.daemons[NODE].pid)
        with ThreadPoolExecutor(1) as pool:
            with standing_still(dumper):
                asked = pool.submit(ask, lab)
                assert_load_ordered(lab)
                assert not asked.done()
            asked.result()


@pytest.mark.slow
def test_bb11_dump_of_8_mib_when_asked_for_under_load_then_the_token_is_not_delayed(
    record_property: Callable[[str, object], None],
) -> None:
    """The crash dumper works beside three daemons and a client, on two processors perhaps: what one
    period shows is chance, so the medians are compared, and a machine that is busy otherwise gets
    another try, a bounded number of times.

    One client sends: the token is mostly at its daemon, and each of its uses is a record. Of a
    token that goes round, the gaps would be made by the other daemons, too.
    """
    seen = []
    with secure("uuu", logging={"blackbox_bytes": RING_BYTES}) as lab:
        lab.form()
        without_clients(lab)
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
