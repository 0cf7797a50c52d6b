"""Tests blackbox compatibility with qb-blackbox in both directions (requirement BB15).

Entries that qb-blackbox itself misprints (a doubled percent sign) are covered in tests/blackbox.
"""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.blackbox.test_crash_dumper import DyingDaemon, wait_for_exit
from tests.rigs.namespaces.cpg_client import build
from unisono.cli.blackbox import run

SOURCE = Path(__file__).parents[2] / "vectors" / "blackbox" / "entries.c"
ENTRY = re.compile(r"(?:emerg|alert|crit|error|warning|notice|info|debug|trace) +\w{3} \d\d ")
SIGKILL = 9


def qb_blackbox(path: Path) -> list[str]:
    """Return the entries that qb-blackbox prints for a dump."""
    tool = shutil.which("qb-blackbox")
    assert tool, "not installed: libqb-tools (run `make setup` as root)"
    # qb-blackbox uses a fixed name in /dev/shm, and leaves the file behind if it crashes.
    for leftover in Path("/dev/shm").glob("qb-create_from_file-*"):
        leftover.unlink()
    result = subprocess.run([tool, path], capture_output=True, check=True)
    lines = result.stdout.decode(errors="replace").split("\n")
    return [line.replace("\x1b", "?") for line in lines if ENTRY.match(line)]


def unisono_blackbox(arguments: list[str | Path], capsys: pytest.CaptureFixture[str]) -> list[str]:
    capsys.readouterr()
    assert run([str(argument) for argument in arguments]) == 0
    return capsys.readouterr().out.splitlines()


@pytest.mark.parametrize("rounds", [1, 12, 100])
def test_bb15_libqb_dump_prints_same_as_qb_blackbox(
    tmp_path: Path, rounds: int, capsys: pytest.CaptureFixture[str]
) -> None:
    program, dump = build(SOURCE, "-lqb"), tmp_path / "dump"
    process = subprocess.Popen([program, dump, "4000", str(rounds)], stdout=subprocess.DEVNULL)
    assert process.wait(30) == 0
    for leftover in Path("/dev/shm").glob(f"qb-entries-{process.pid}-blackbox-*"):
        leftover.unlink()
    lines = unisono_blackbox([dump], capsys)
    assert len(lines) >= 9
    assert lines == qb_blackbox(dump)


def test_bb15_exported_crash_dump_is_readable_by_qb_blackbox(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    state, exported = tmp_path / "state", tmp_path / "exported"
    state.mkdir()
    dying = DyingDaemon(state, tmp_path / "counter")
    dying.kill(SIGKILL)
    wait_for_exit(dying.dumper)
    (dump,) = state.glob("*.dump")
    lines = unisono_blackbox([dump], capsys)
    assert lines[-1].endswith(
        "ended(0):0: Process died without a recorded signal (probably SIGKILL or out of memory)"
    )
    assert lines[-2].split("b=")[1].split()[0] in {str(dying.recorded), str(dying.recorded + 1)}
    assert unisono_blackbox([dump, "--libqb", exported], capsys) == []
    assert lines == qb_blackbox(exported)
    assert lines == qb_blackbox(dump.with_suffix(".qb")), "crash dumper's libqb export differs"
    assert os.stat(exported).st_size > len(lines) * 40
