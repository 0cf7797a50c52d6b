"""Small volumes of real file systems, and another program that fills them. They need root."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from unisono._base.limits import KIB, MIB

FORMATS = {
    "ext4": (64, "mkfs.ext4 -q -m0"),
    "xfs": (300, "mkfs.xfs -q"),
    "btrfs": (128, "mkfs.btrfs -q"),
}
"""The size in MiB of a small volume of each file system, and the command that formats it."""
FREE_BYTES = 24 * MIB


@contextmanager
def mounted(kind: str, tmp_path: Path) -> Iterator[Path]:
    """Mount tmpfs or one of `FORMATS`, on which about 24 MiB are free."""
    (top := tmp_path / "volume").mkdir()
    source: list[str | Path] = ["-t", "tmpfs", "-o", f"size={FREE_BYTES},mode=700", "volume"]
    if kind in FORMATS:
        size, command = FORMATS[kind]
        if not shutil.which(command.split()[0]):
            pytest.skip(f"needs {command.split()[0]}")
        (image := tmp_path / "image").touch()
        os.truncate(image, size * MIB)
        subprocess.run([*command.split(), image], check=True, capture_output=True)
        source = ["-o", "loop", image]
    if subprocess.call(["mount", *source, top]):
        pytest.skip("cannot mount a file system")
    try:
        (top / "other").touch()  # XFS needs blocks to create a file
        if (excess := shutil.disk_usage(top).free - FREE_BYTES) > 0:
            with (top / "unused").open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, excess)
        yield top
    finally:
        subprocess.check_call(["umount", "--lazy", top])
        (tmp_path / "image").unlink(missing_ok=True)


def fill_up(volume: Path) -> None:
    """Take every free block. The sync makes all pages clean, so that a write needs its block."""
    with (volume / "other").open("ab", buffering=0) as file:
        for size in (MIB, 4 * KIB):
            subprocess.check_call(["sync", "-f", volume])
            with suppress(OSError):
                for _ in range(1_000):
                    file.write(bytes(size))
    subprocess.check_call(["sync", "-f", volume])
