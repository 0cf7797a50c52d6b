"""Fixtures for tests that run real daemons in network namespaces."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.interop.requirements import skip_without
from tests.rigs.namespaces.conf import Section
from tests.rigs.namespaces.ring import MakeLab, RingLab

TOOLS = ("corosync", "gcc", "ip", "nft", "nsenter", "setpriv", "unshare")
CPG_HEADER = Path("/usr/include/corosync/cpg.h")
BUSY_MACHINE = {"token": 3000}
"""Totem timeouts with which a ring survives a machine that stalls for a second or two."""


@pytest.fixture
def make_lab(request: pytest.FixtureRequest) -> Iterator[MakeLab]:
    """Provide a factory for labs that are torn down when the test ends.

    CI may share its machine, so only `slow` tests keep the lab's short token timeout.
    """
    skip_without(*TOOLS)
    if not CPG_HEADER.exists():
        pytest.skip("not installed: libcpg-dev (run `make setup` as root)")
    defaults = {} if request.node.get_closest_marker("slow") else BUSY_MACHINE

    def make(*args: Any, totem: Section | None = None, **keywords: Any) -> RingLab:
        return stack.enter_context(RingLab(*args, totem={**defaults, **(totem or {})}, **keywords))

    with ExitStack() as stack:
        yield make
