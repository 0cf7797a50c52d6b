"""Adjacent releases upgrade and roll back one node at a time, under load.

The older release creates the cluster, and the clients and commands of both releases use nodes of
both. The simulated next release always has a higher level than this tree, so levels are negotiated
in some of the cases even while this tree has the same ones as the previous release.
"""

from collections import Counter
from collections.abc import Callable

import pytest

from tests.upgrade.ais import Ais
from tests.upgrade.deployment import Deployment
from tests.upgrade.fencing import Fencing
from tests.upgrade.members import EmbeddedMembers, StandaloneMembers
from tests.upgrade.releases import PINNED, RELEASE_0_5, Release
from tests.upgrade.ring import KnetRing, SecureRing

pytestmark = [pytest.mark.slow, pytest.mark.interop, pytest.mark.timeout(1200)]


RINGS = (SecureRing, KnetRing)
SERVICES = (*RINGS, Ais, Fencing, EmbeddedMembers, StandaloneMembers)
NEED_A_STOP = (Fencing,) if PINNED == RELEASE_0_5 else ()
"""unisono-fenced leaves 0.5.0 with a stop on all hosts; see test_fencing_level.py."""


@pytest.mark.parametrize(
    ("kind", "old", "new"),
    [
        *((kind, "pinned", "head") for kind in SERVICES if kind not in NEED_A_STOP),
        *((kind, "head", "next") for kind in SERVICES),
        *((kind, "0.4.0", "head") for kind in RINGS),
    ],
)
def test_upgrade_and_rollback(
    deploy: Callable[..., Deployment],
    release: Callable[[str], Release],
    record_property: Callable[[str, object], None],
    kind: type[Deployment],
    old: str,
    new: str,
) -> None:
    deployment = deploy(kind, release(old), release(new))
    deployment.upgrade_and_roll_back()
    record_property("events", Counter(event.kind for event in deployment.hosts.events))
