"""Incompatible builds: one that says so is refused, and one that does not fails the tests."""

import re
from collections.abc import Callable

import pytest

from tests.upgrade import releases
from tests.upgrade.ais import Ais
from tests.upgrade.deployment import Deployment
from tests.upgrade.fencing import Fencing
from tests.upgrade.members import EmbeddedMembers, StandaloneMembers
from tests.upgrade.releases import Release
from tests.upgrade.ring import KnetRing, SecureRing

pytestmark = [pytest.mark.slow, pytest.mark.interop, pytest.mark.timeout(600)]

Deploy = Callable[..., Deployment]


def assert_refused(deployment: Deployment, refused: Release, running: Release) -> None:
    """Try `refused` on node 3. The others must keep serving, and the node must recover."""
    hosts = deployment.hosts
    with hosts.outage(*deployment.outage_of(3)):
        deployment.stop(3)
        deployment.start(3, refused)
        name = deployment.process(3)

        def is_reported() -> bool:
            lines = re.findall("version mismatch.*", hosts.log(name))
            return any(refused.version in line and running.version in line for line in lines)

        with hosts.expendable(name):
            hosts.wait("a refusal that names both releases", is_reported)
            deployment.check_absence(3)
        deployment.start(3, running)
    deployment.check_cluster()


@pytest.mark.parametrize(
    ("kind", "package"),
    [
        (SecureRing, "_base"),
        (KnetRing, "_base"),
        (Ais, "ais"),
        (Fencing, "_fencing"),
        (StandaloneMembers, "replicated"),
    ],
)
def test_release_without_a_common_level_is_refused(
    deploy: Deploy, release: Callable[[str], Release], kind: type[Deployment], package: str
) -> None:
    head, distant = release("head"), releases.distant_release(package)
    deployment = deploy(kind, head, head)
    deployment.boot()
    assert_refused(deployment, distant, head)


@pytest.mark.parametrize("kind", [Ais, EmbeddedMembers])
def test_rollback_from_a_raised_level_is_refused(
    deploy: Deploy, release: Callable[[str], Release], kind: type[Deployment]
) -> None:
    """The administrator has skipped the preparation, or made the upgrade final."""
    head, following = release("head"), release("next")
    deployment = deploy(kind, head, following)
    deployment.boot()
    deployment.replace_all(following)
    deployment.finish_upgrade()
    assert_refused(deployment, head, following)


def test_silent_change_of_an_encoding_is_caught(
    deploy: Deploy, release: Callable[[str], Release]
) -> None:
    """The build is consistent with itself, so only a mixed cluster can expose it."""
    broken = releases.from_working_tree("broken")
    module = "replicated/_core/values.py"
    broken.replace(module, "data = encode_plain(value)", "data = encode_plain(-value)")
    broken.replace(module, "return decode_unchecked(data)", "return -decode_unchecked(data)")
    deployment = deploy(EmbeddedMembers, release("head"), broken)
    deployment.boot()
    with pytest.raises(AssertionError, match=r"^lost write"):
        deployment.replace(1, broken)


def test_ignored_data_directory_is_caught(
    deploy: Deploy, release: Callable[[str], Release]
) -> None:
    """The member recovers from its peers, so its clients notice nothing."""
    broken = releases.from_working_tree("broken")
    broken.replace("replicated/_storage/layout.py", 'Final = "main"', 'Final = "primary"')
    deployment = deploy(EmbeddedMembers, release("head"), broken)
    deployment.boot()
    with pytest.raises(AssertionError, match=r"^node 1 did not reuse its data directory"):
        deployment.replace(1, broken)


def test_ignored_ais_state_is_caught(deploy: Deploy, release: Callable[[str], Release]) -> None:
    broken = releases.from_working_tree("broken")
    broken.replace("ais/_daemon/storage.py", '"ais-state"', '"state"')
    deployment = deploy(Ais, release("head"), broken)
    deployment.boot()
    with pytest.raises(AssertionError, match=r"^lost write"):
        deployment.replace_all(broken)
