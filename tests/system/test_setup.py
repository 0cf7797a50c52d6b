"""Tests that tools/setup.sh reports unmet prerequisites in a line, and leaves HOME alone."""

import os
import subprocess
import sys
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


@pytest.mark.long
@pytest.mark.parametrize("has_cache", [False, True])
def test_pip_has_a_cache_only_on_request(has_cache: bool, tmp_path: Path) -> None:
    """The environment's interpreter answers every installation with `pip cache dir`, and fails."""
    python, cache = tmp_path / "bin" / "python", str(tmp_path / "cache") if has_cache else ""
    python.parent.mkdir()
    python.write_text(
        f'#!/bin/sh\n[ "$3" = install ] || exit 0\n"{sys.executable}" -m pip cache dir\nexit 1\n'
    )
    python.chmod(0o755)
    python.with_name("pip").write_text(f"#!{python}")
    (tmp_path / "pyvenv.cfg").touch()
    result = setup(tmp_path, PIP_CACHE_DIR=cache, PIP_NO_CACHE_DIR="")
    assert (cache or "cache is disabled") in result.stderr
