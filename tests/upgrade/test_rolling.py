"""Adjacent releases upgrade and roll back one node at a time, under load."""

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


COMPATIBLE = (SecureRing, KnetRing)
INCOMPATIBLE = (Ais, Fencing, EmbeddedMembers, StandaloneMembers)
"""None can share a cluster with the pinned release; see test_previous_release.py."""


@pytest.mark.parametrize(
    ("kind", "old", "new"),
    [
        *((kind, "pinned", "head") for kind in COMPATIBLE),
        *((kind, "head", "next") for kind in (*COMPATIBLE, *INCOMPATIBLE)),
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
