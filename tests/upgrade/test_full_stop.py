"""The store, AIS and fencing keep their data in a full-stop upgrade from the pinned release."""

from collections.abc import Callable

import pytest

from tests.upgrade.ais import Ais
from tests.upgrade.deployment import Deployment
from tests.upgrade.fencing import Fencing
from tests.upgrade.members import EmbeddedMembers, StandaloneMembers
from tests.upgrade.refusal import assert_clients_refused, assert_refused
from tests.upgrade.releases import Release

pytestmark = [pytest.mark.slow, pytest.mark.interop, pytest.mark.timeout(600)]


def old_peer_is_refused(deployment: Deployment) -> None:
    assert_refused(deployment, deployment.old, deployment.new)


def old_clients_work(deployment: Deployment) -> None:
    deployment.client_releases = deployment.new, deployment.old
    with deployment.hosts.outage(*deployment.outage_of()):
        assert deployment.start_clients(deployment.old)
    deployment.check_cluster()


def old_clients_are_refused(deployment: Deployment) -> None:
    assert_clients_refused(deployment, deployment.old, deployment.new)


EXPECTED: dict[type[Deployment], list[Callable[[Deployment], None]]] = {
    EmbeddedMembers: [old_peer_is_refused],
    StandaloneMembers: [old_clients_are_refused, old_peer_is_refused],
    Ais: [old_clients_work, old_peer_is_refused],
    Fencing: [old_clients_work, old_peer_is_refused],
}
"""What each upgraded service does with the pinned release. docs/how-to/upgrade.md must agree."""


@pytest.mark.parametrize("kind", EXPECTED)
def test_data_is_carried_over(
    deploy: Callable[..., Deployment], release: Callable[[str], Release], kind: type[Deployment]
) -> None:
    deployment = deploy(kind, release("pinned"), release("head"))
    deployment.upgrade_with_full_stop()
    for check in EXPECTED[kind]:
        check(deployment)
