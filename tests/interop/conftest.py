"""Fixtures for tests that run real daemons in network namespaces."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.interop.lab import Lab

TOOLS = ("corosync", "gcc", "ip", "nft", "nsenter", "setpriv", "unshare")
CPG_HEADER = Path("/usr/include/corosync/cpg.h")


@pytest.fixture
def make_lab() -> Iterator[Callable[..., Lab]]:
    """Provide a factory for labs that are torn down when the test ends."""
    missing = [tool for tool in TOOLS if not shutil.which(tool)]
    if missing or not CPG_HEADER.exists():
        pytest.skip(f"not installed: {missing or 'libcpg-dev'} (run `make daemons` as root)")
    with ExitStack() as stack:
        yield lambda *args, **keywords: stack.enter_context(Lab(*args, **keywords))
