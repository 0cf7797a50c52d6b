"""Checks that a peer or client of another release is refused by version."""

import re

from tests.upgrade.deployment import Deployment
from tests.upgrade.hosts import Hosts
from tests.upgrade.releases import Release


def wait_for_refusal(hosts: Hosts, name: str, *both: Release, start: int = 0) -> None:
    """Wait for a refusal in the log of `name`, from the offset `start` onwards."""

    def is_reported() -> bool:
        lines = re.findall("version mismatch.*", hosts.log(name)[start:])
        return any(all(release.version in line for release in both) for line in lines)

    hosts.wait(f"{name} to report a refusal that names both releases", is_reported)


def try_release(deployment: Deployment, refused: Release, running: Release, *clients: str) -> None:
    """Run `refused` on node 3. It and `clients` must report the mismatch while the others serve."""
    hosts, previous = deployment.hosts, deployment.process(3)
    logged = len(hosts.log(previous))  # an earlier process of that name may have refused its data
    deployment.start(3, refused)
    name = deployment.process(3)
    with hosts.expendable(name):
        wait_for_refusal(hosts, name, refused, running, start=logged if name == previous else 0)
        for client in clients:
            wait_for_refusal(hosts, client, refused, running)
        deployment.check_absence(3)


def assert_refused(deployment: Deployment, refused: Release, running: Release) -> None:
    """Try `refused` on node 3, which must then recover with the release that it ran before."""
    with deployment.hosts.outage(*deployment.outage_of(3)):
        deployment.stop(3)
        try_release(deployment, refused, running)
        deployment.start(3, running)
    deployment.check_cluster()


def assert_clients_refused(deployment: Deployment, refused: Release, running: Release) -> None:
    """Start clients of `refused`, which must achieve nothing and disturb no other client."""
    hosts, names = deployment.hosts, deployment.start_clients(refused)
    assert names
    with hosts.outage(), hosts.expendable(*names):
        for name in names:
            wait_for_refusal(hosts, name, refused, running)
    assert not [event for event in hosts.events if event.client in names]
