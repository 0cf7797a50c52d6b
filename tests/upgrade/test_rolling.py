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
from tests.upgrade.releases import Release
from tests.upgrade.ring import KnetRing, SecureRing

pytestmark = [pytest.mark.slow, pytest.mark.interop, pytest.mark.timeout(1200)]


SERVICES = (SecureRing, KnetRing, Ais, Fencing, EmbeddedMembers, StandaloneMembers)


@pytest.mark.parametrize(
    ("kind", "old", "new"),
    [
        *((kind, "pinned", "head") for kind in SERVICES),
        *((kind, "head", "next") for kind in SERVICES),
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
