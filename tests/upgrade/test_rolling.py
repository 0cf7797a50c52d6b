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

pytestmark = [pytest.mark.interop, pytest.mark.timeout(1200)]


IN_CI = (KnetRing, StandaloneMembers)
OTHERS = (SecureRing, Ais, Fencing, EmbeddedMembers)


@pytest.mark.parametrize(
    ("kind", "old", "new"),
    [
        *((kind, "pinned", "head") for kind in IN_CI),
        *(pytest.param(kind, "pinned", "head", marks=pytest.mark.slow) for kind in OTHERS),
        *(pytest.param(kind, "head", "next", marks=pytest.mark.slow) for kind in IN_CI + OTHERS),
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
