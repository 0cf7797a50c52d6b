"""Set-up without what it needs: one line says what is missing."""

import os
import subprocess
from pathlib import Path

import pytest

SETUP = Path(__file__).resolve().parents[2] / "tools" / "setup.sh"


def setup(venv: Path, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["bash", SETUP, "run", venv],
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
    )


def test_setup_when_the_interpreter_cannot_be_used_then_one_line_names_the_package(
    tmp_path: Path,
) -> None:
    answer = setup(tmp_path / "venv", PYTHON="/bin/false")
    assert answer.returncode == 1
    assert len(answer.stderr.splitlines()) == 1
    assert answer.stderr.startswith("setup: /bin/false")
    assert answer.stderr.endswith("apt install python3-venv\n")


def test_setup_when_the_directory_holds_other_files_then_they_stay(tmp_path: Path) -> None:
    (tmp_path / "thesis").touch()
    answer = setup(tmp_path, PYTHON="/bin/false")  # which could not do any harm
    assert answer.returncode == 1
    assert answer.stderr.startswith(f"setup: {tmp_path} holds other files")
    assert (tmp_path / "thesis").exists()


@pytest.mark.skipif(os.geteuid() == 0, reason="root can write everywhere")
def test_setup_when_it_may_not_write_then_one_line_says_what_to_do(tmp_path: Path) -> None:
    tmp_path.chmod(0o500)
    answer = setup(tmp_path / "venv")
    tmp_path.chmod(0o700)
    assert answer.returncode == 1
    [line] = answer.stderr.splitlines()
    assert line.endswith("make VENV=DIRECTORY")
