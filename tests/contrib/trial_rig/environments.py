"""Installs an application from PyPI, in a virtual environment of its own."""

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
PYTHONPATH = f"{ROOT}/src:{ROOT}"
"""Makes an environment that is reused run this checkout."""


def install(environment: Path, packages: Sequence[str], python: str = sys.executable) -> None:
    subprocess.run([python, "-m", "venv", environment], check=True)
    pip = [environment / "bin/pip", "install", "-q"]
    subprocess.run([*pip, f"{ROOT}[django,celery]", *packages], check=True)


def find_or_install(program: str, packages: Sequence[str], variable: str, default: Path) -> Path:
    """Return the environment that `variable` names, or `default`, with `program` installed."""
    environment = Path(os.environ.get(variable, default)).resolve()
    if not (environment / "bin" / program).exists():
        install(environment, packages)
    return environment
