"""Skips the tests whose third-party programs are not installed."""

import shutil

import pytest


def skip_without(*programs: str) -> None:
    """Skip the current test unless all of these programs are installed."""
    if missing := [program for program in programs if not shutil.which(program)]:
        pytest.skip(f"not installed: {' '.join(missing)} (run `make setup` as root)")
