"""Tests that the ring survives an on-path attacker that forges fragments of every frame."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.interop.engine.rings import assert_load_ordered, assert_same
from tests.rigs.namespaces.ring import LONG_TIMEOUTS, MakeLab, RingLab
from tests.rigs.namespaces.secure import drop_counts, ring_counts, secure, status

ROOT = Path(__file__).resolve().parents[3]
RATE_MBIT = 50
"""Rate limit of the switch ports. It makes frames queue, giving the injector time to react."""
SECONDS = 300.0


def limit_port_rates(lab: RingLab) -> None:
    """Limit every switch port to `RATE_MBIT`."""
    for n in lab.nodes:
        shape = f"rate {RATE_MBIT}mbit burst 20k limit 4mb"
        lab.network.switch.configure(f"tc qdisc add dev port{n} root tbf {shape}")


@contextmanager
def injector(lab: RingLab, counters: dict[str, Any]) -> Iterator[None]:
    """Run the injector during the block, then store its counters in `counters`."""
    argv = [sys.executable, "-m", "tests.interop.engine.injector", str(lab.network.switch.pid)]
    process = subprocess.Popen(
        [*argv, str(SECONDS)],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        assert process.stdout.readline() == "ready\n"
        yield
        process.stdin.close()
        counters.update(json.loads(process.stdout.readline()))
    finally:
        process.kill()
        process.wait(10)
        process.stdin.close()
        process.stdout.close()


def test_forged_fragments_trigger_per_fragment_encryption(make_lab: MakeLab) -> None:
    counters: dict[str, Any] = {}
    with secure("uuu", totem=LONG_TIMEOUTS) as lab:
        limit_port_rates(lab)
        lab.form()
        assert not any(status(lab, n)["daemon"]["transport"]["seals_each_piece"] for n in lab.nodes)
        rings = ring_counts(lab)
        lab.mark("start")
        with injector(lab, counters):
            lab.send(12, 60_000)
            lab.finish()
            assert_same(lab.mark("end"), 12 * len(lab.nodes))
            assert_load_ordered(lab, messages=500)
        assert ring_counts(lab) == rings, lab.describe()
        # Verify that the attack corrupted frames and that the senders reacted.
        assert counters["forged"] > 0
        assert sum(drop_counts(lab, n)["spoiled"] for n in lab.nodes) > 0, counters
        assert any(status(lab, n)["daemon"]["transport"]["seals_each_piece"] for n in lab.nodes)
