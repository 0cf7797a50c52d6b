"""Tests that a member flooded with 100,000 forged packets per second keeps working."""

import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.interop.engine.attacker import Recorder
from tests.interop.engine.flooder import write_recording
from tests.interop.engine.rings import assert_load_ordered
from tests.rigs.namespaces.ring import LONG_TIMEOUTS, MakeLab, RingLab
from tests.rigs.namespaces.secure import drop_counts, ring_counts, secure
from tests.rigs.processes.programs import running

ROOT = Path(__file__).resolve().parents[3]
STREAM = str(Path(__file__).with_name("stream_client.py"))
VICTIM, ATTACKER = 2, 4
RATE = 100_000
RATE_MIN = 80_000
"""Minimum flood rate for a valid measurement. The test is skipped below it."""
FLOOD_SECONDS = 5
SHORT_SECONDS = 2
"""Flood duration when throughput is not measured."""
QUIET_SECONDS = 3
HELLO_RATE = 20_000
JOIN_SECONDS = 300
"""Flood duration for the join test, chosen to outlast it."""
MESSAGE_BYTES = 1_000
SOURCE = re.compile(r"Invalid digest from ([0-9.]+):\d+ .* reason=([a-z-]+)")
LINES_MAX = 64


@contextmanager
def streams(lab: RingLab) -> Iterator[dict[int, Path]]:
    """Run a stream client on each host, with host 1 sending, and yield their output files."""
    files = {n: lab.network.host(n).path("/run/stream") for n in lab.nodes}
    with ExitStack() as stack:
        for n, file in files.items():
            size = MESSAGE_BYTES if n == 1 else 0
            argv = [sys.executable, STREAM, "flood", str(len(lab.nodes)), str(size)]
            output = stack.enter_context(file.open("wb"))
            stack.enter_context(running(*lab.network.host(n).command(*argv), stdout=output))
        yield files


def rate(file: Path, start: int, end: int) -> float:
    """Return the delivery rate between two monotonic times, in bytes per second."""
    lines = [tuple(map(int, line.split())) for line in file.read_text().splitlines()[:-1]]
    inside = [(timestamp, count) for timestamp, count in lines if start <= timestamp <= end]
    assert len(inside) > 2, (
        f"client reported no progress for {(end - start) / 1e9:.1f} s: {lines[-3:]}"
    )
    (first, low), (last, high) = inside[0], inside[-1]
    return (high - low) / max(last - first, end - start) * 1e9


@contextmanager
def flooder(
    lab: RingLab, genuine: list[bytes], rate: int, seconds: int, kinds: str = ""
) -> Iterator["subprocess.Popen[str]"]:
    """Start the flooder and yield its process once it is ready."""
    file = lab.network.host(ATTACKER).path("/run/recording")
    write_recording(file, genuine)
    host, target = str(lab.network.host(ATTACKER).pid), lab.network.addresses(VICTIM)[0]
    argv = [sys.executable, "-m", "tests.interop.engine.flooder", host, target, str(rate)]
    process = subprocess.Popen(
        [*argv, str(seconds), str(file), kinds],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        assert process.stdout.readline() == "ready\n"
        yield process
    finally:
        process.kill()
        process.wait(10)
        process.stdin.close()
        process.stdout.close()


def start_flood(attacker: "subprocess.Popen[str]") -> None:
    """Signal the flooder to start sending."""
    assert attacker.stdin is not None
    attacker.stdin.write("go\n")
    attacker.stdin.flush()


def result(attacker: "subprocess.Popen[str]") -> tuple[float, float]:
    """Return the number of packets that the flooder sent and the elapsed seconds."""
    assert attacker.stdout is not None
    sent, elapsed = attacker.stdout.readline().split()
    return float(sent), float(elapsed)


def packets_to_victim(lab: RingLab, recorder: Recorder) -> list[bytes]:
    """Return the recorded packets that were addressed to the victim."""
    victim = lab.network.addresses(VICTIM)[0]
    return [datagram.data for datagram in recorder.take() if datagram.target[0] == victim]


def log_lines(lab: RingLab, n: int) -> list[str]:
    return lab.log(n).read_text().splitlines()


@pytest.mark.slow
@pytest.mark.parametrize("quiet_seconds", [0, QUIET_SECONDS])
def test_flood_preserves_view_and_half_of_throughput(make_lab: MakeLab, quiet_seconds: int) -> None:
    """Throughput is checked only in the slow variant, which needs an idle machine."""
    seconds = FLOOD_SECONDS if quiet_seconds else SHORT_SECONDS
    with (
        secure("uuu", extra_hosts=1, totem=LONG_TIMEOUTS) as lab,
        Recorder(lab.network.switch.pid) as recorder,
    ):
        lab.form()
        assert_load_ordered(lab, messages=100)
        lab.send(3, 60_000)
        lab.finish()
        genuine = packets_to_victim(lab, recorder)
        with flooder(lab, genuine, RATE, seconds) as attacker, streams(lab) as files:
            lab.wait(
                "the stream flows",
                lambda: all(f.read_text().count("\n") > 5 for f in files.values()),
            )
            start = time.monotonic_ns()
            lab.read_events_for(quiet_seconds)
            before, lines = drop_counts(lab, VICTIM), {n: len(log_lines(lab, n)) for n in lab.nodes}
            rings = ring_counts(lab)
            flood_start = time.monotonic_ns()
            start_flood(attacker)
            lab.read_events_for(seconds)
            flood_end = time.monotonic_ns()
            sent, elapsed = result(attacker)
            lab.mark("afterwards")  # wait for a round trip through the current ring
            quiet_start = time.monotonic_ns()
            lab.read_events_for(quiet_seconds)
            end = time.monotonic_ns()
            # Background load varies, so use the lower of the rates before and after the flood.
            quiet = {
                n: min(rate(file, start, flood_start), rate(file, quiet_start, end))
                for n, file in files.items()
                if quiet_seconds
            }
            flooded = {n: rate(file, flood_start, flood_end) for n, file in files.items()}
        drops = drop_counts(lab, VICTIM) - before
        report = f"{sent / elapsed:.0f}/s\nquiet {quiet}\nflooded {flooded}\nrefused {dict(drops)}"
        print(report)
        assert ring_counts(lab) == rings, report + lab.describe()
        assert all(flooded.values()), report
        new_lines = {n: log_lines(lab, n)[lines[n] :] for n in lab.nodes}
        assert all(len(new) <= LINES_MAX for new in new_lines.values()), new_lines
        per_source = Counter(SOURCE.findall("\n".join(new_lines[VICTIM])))
        assert all(count == 1 for count in per_source.values()), per_source
        assert drops.total() > 0
        if not quiet_seconds:
            return
        if sent / elapsed < RATE_MIN:
            pytest.skip(f"flood reached only {sent / elapsed:.0f} packets/s, expected {RATE}")
        assert all(flooded[n] > quiet[n] / 2 for n in lab.nodes), report


def test_node_joins_during_flood_of_replayed_hellos(make_lab: MakeLab) -> None:
    with (
        secure("uuu", extra_hosts=1, totem=LONG_TIMEOUTS) as lab,
        Recorder(lab.network.switch.pid) as recorder,
    ):
        lab.form()
        genuine = packets_to_victim(lab, recorder)
        lab.stop(3)
        lab.wait_views([1, 2])
        rings = len(lab.clients[VICTIM].all("ring"))
        with flooder(lab, genuine, HELLO_RATE, JOIN_SECONDS, "hellos") as attacker:
            start_flood(attacker)
            lab.read_events_for(1)
            assert len(lab.clients[VICTIM].all("ring")) == rings
            lab.start(3)
            lab.wait_views()
            assert attacker.poll() is None, "the flood ended before the node joined"
        assert_load_ordered(lab, messages=100)
