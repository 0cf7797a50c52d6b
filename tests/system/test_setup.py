"""Tests that tools/setup.sh reports each unmet prerequisite in a single line."""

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


def test_unusable_interpreter_error_names_the_package_to_install(
    tmp_path: Path,
) -> None:
    result = setup(tmp_path / "venv", PYTHON="/bin/false")
    assert result.returncode == 1
    assert len(result.stderr.splitlines()) == 1
    assert result.stderr.startswith("setup: /bin/false")
    assert result.stderr.endswith("apt install python3-venv\n")


def test_non_empty_directory_is_not_overwritten(tmp_path: Path) -> None:
    (tmp_path / "thesis").touch()
    result = setup(tmp_path, PYTHON="/bin/false")  # Cannot clear the directory by accident.
    assert result.returncode == 1
    assert result.stderr.startswith(f"setup: {tmp_path} is neither empty")
    assert (tmp_path / "thesis").exists()


@pytest.mark.skipif(os.geteuid() == 0, reason="root can write everywhere")
def test_unwritable_directory_error_suggests_another_path(tmp_path: Path) -> None:
    tmp_path.chmod(0o500)
    result = setup(tmp_path / "venv")
    tmp_path.chmod(0o700)
    assert result.returncode == 1
    [line] = result.stderr.splitlines()
    assert line.endswith("make VENV=DIRECTORY")
