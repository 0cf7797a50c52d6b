"""Debian's Pacemaker in guests: a resource fails over only after its guest is dead."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.fencing.pacemaker_guests import PacemakerGuests
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.ring import UNISONO

TOOLS = ("pacemakerd", "stonith_admin", "pcs", "unshare", "nsenter")
QUIT_SECONDS_MAX = 5
"""Time that the host allows a VM to exit before killing it."""


@pytest.fixture
def guests(tmp_path: Path) -> Iterator[PacemakerGuests]:
    skip_without(*TOOLS)
    with PacemakerGuests(tmp_path, 3) as created:
        created.wait_for(lambda: created.is_complete(1), "all nodes are online")
        yield created


@pytest.mark.slow
def test_resource_fails_over_only_after_guest_is_dead(
    guests: PacemakerGuests,
) -> None:
    hosts = ";".join(f"node{n}:web{n}" for n in guests.numbers)
    arguments = (f"pcmk_host_map={hosts}", f"key_file={guests.host.key}")
    guests.do(1, "pcs", "stonith", "create", "fence-kvm", "fence_xvm", *arguments)
    guests.do(1, "pcs", "property", "set", "stonith-enabled=true", "stonith-action=off")
    guests.do(1, "pcs", "resource", "create", "writer", "ocf:test:Writer")
    guests.wait_for(lambda: len(guests.writers()) == 1, "the resource runs")
    status = guests.do(1, UNISONO, "status")
    assert "totem.failover_timeout is not set" in status

    first = int(guests.writers()[0][-1])
    guests.do(first, "sh", "-c", "kill -STOP $(cat /run/ring.pid)")  # the resource keeps writing
    guests.wait_for(lambda: len(guests.writers()) == 2, "the resource has moved")
    assert guests.processes(first) == []
    second = int(guests.writers()[1][-1])
    assert "success" in guests.do(second, "stonith_admin", "--history", f"node{first}", "-V")

    guests.start(first, "deaf")
    guests.wait_for(lambda: guests.is_complete(second), "the guest is back")
    begun = time.monotonic()
    guests.do(second, "pcs", "stonith", "fence", f"node{first}", "--off")
    assert guests.processes(first) == []
    assert time.monotonic() - begun > QUIT_SECONDS_MAX

    guests.wait_until_idle(second)
    guests.start(first)
    guests.wait_for(lambda: guests.is_complete(second), "the guest is back again")
    guests.do(first, "stonith_admin", "--fence", f"node{second}")
    assert guests.processes(second) == []
    guests.wait_for(lambda: len(guests.writers()) == 3, "the resource has moved again")
    assert len({*guests.writers()[1:]}) == 2
