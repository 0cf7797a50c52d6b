"""Measure what a member costs as its objects and connections multiply, beside the baseline."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from bench import connections
from bench.baseline import BASELINE, export_baseline
from bench.growth.rows import Row

OBJECTS: Final = 10_000
CHECKPOINT_RATIO_MAX: Final = 0.02
CHARGE_BYTES_MAX: Final = 1_024
MEMORY_RATIO_MAX: Final = 1.05
_STEPS: Final = {
    "checkpoint": "longest step of a checkpoint",
    "restore": "longest step of loading a snapshot",
    "view": "view change",
    "collection": "full garbage collection",
}
_SIZES: Final = {
    "charge": ("quota charged for an empty Dict", CHARGE_BYTES_MAX),
    "charge after use": ("quota charged for an empty Dict after 4 MB of writes", CHARGE_BYTES_MAX),
    "memory": ("resident memory of an empty Dict", None),
}


def _run_load(checkout: Path, objects: int) -> dict[str, float]:
    command = [
        sys.executable,
        "-P",
        str(Path(__file__).parents[1] / "growth_load.py"),
        str(objects),
    ]
    environment = os.environ | {"PYTHONPATH": str(checkout / "src")}
    return dict(json.loads(subprocess.check_output(command, env=environment)))


def measure_objects() -> Iterator[Row]:
    """Compare catalogs of empty objects. The baseline's default quota has room for only 16,000."""
    with TemporaryDirectory() as directory:
        export_baseline(Path(directory))
        old = _run_load(Path(directory), OBJECTS)
    new, large = (_run_load(Path(__file__).parents[2], each) for each in (OBJECTS, 10 * OBJECTS))
    for key, name in _STEPS.items():
        limit = CHECKPOINT_RATIO_MAX * old[key] if key == "checkpoint" else None
        yield Row(f"{name}, {OBJECTS:,} objects (ms)", old[key], new[key], limit, BASELINE)
        yield Row(f"{name}, {10 * OBJECTS:,} objects (ms)", None, large[key], limit)
    for key, (name, bytes_max) in _SIZES.items():
        yield Row(f"{name} (bytes)", old[key], large[key], bytes_max, BASELINE)


def measure_connections() -> Iterator[Row]:
    """Compare a member's memory after few and after many short connections."""
    limit = None
    for count, size in zip(connections.COUNTS, connections.measure(), strict=True):
        yield Row(f"memory after {count:,} short connections (MiB)", None, size / 2**20, limit)
        limit = limit or MEMORY_RATIO_MAX * size / 2**20
