"""Incompatible builds: one that says so is refused, and one that does not fails the tests."""

from collections.abc import Callable

import pytest

from tests.upgrade import releases
from tests.upgrade.ais import Ais
from tests.upgrade.deployment import Deployment
from tests.upgrade.fencing import Fencing
from tests.upgrade.members import EmbeddedMembers, StandaloneMembers
from tests.upgrade.refusal import assert_clients_refused, assert_refused, try_release
from tests.upgrade.releases import Release
from tests.upgrade.ring import KnetRing, SecureRing

pytestmark = [pytest.mark.slow, pytest.mark.interop, pytest.mark.timeout(600)]

Deploy = Callable[..., Deployment]


@pytest.mark.parametrize("kind", [SecureRing, KnetRing])
def test_ring_daemon_without_a_common_level_is_refused(
    deploy: Callable[..., SecureRing], release: Callable[[str], Release], kind: type[SecureRing]
) -> None:
    """The node's Python client also refuses the daemon, instead of reconnecting forever."""
    head, distant = release("head"), releases.distant_release("engine")
    ring = deploy(kind, head, head)
    ring.boot()
    hosts, client = ring.hosts, ring.clients[3, head]
    with hosts.outage(3):
        ring.stop(3)
        with hosts.expendable(client):
            try_release(ring, distant, head, client)
        ring.start(3, head)
        ring.start_client(3, head)
    ring.check_cluster()


@pytest.mark.parametrize(
    ("kind", "package"), [(Ais, "ais"), (Fencing, "fencing"), (StandaloneMembers, "replication")]
)
def test_release_without_a_common_level_is_refused(
    deploy: Deploy, release: Callable[[str], Release], kind: type[Deployment], package: str
) -> None:
    head, distant = release("head"), releases.distant_release(package)
    deployment = deploy(kind, head, head)
    deployment.boot()
    assert_refused(deployment, distant, head)
    if kind is not Fencing:  # its agents use fence_virt's protocol
        assert_clients_refused(deployment, distant, head)


@pytest.mark.parametrize("old", ["pinned", "head"])
@pytest.mark.parametrize("kind", [Ais, EmbeddedMembers])
def test_rollback_from_a_raised_level_is_refused(
    deploy: Deploy, release: Callable[[str], Release], kind: type[Deployment], old: str
) -> None:
    """The administrator has skipped the preparation, or made the upgrade final."""
    previous, following = release(old), release("next")
    deployment = deploy(kind, previous, following)
    deployment.boot()
    deployment.replace_all(following)
    deployment.finish_upgrade()
    assert_refused(deployment, previous, following)


def test_silent_change_of_an_encoding_is_caught(
    deploy: Deploy, release: Callable[[str], Release]
) -> None:
    """The build is consistent with itself, so only a mixed cluster can expose it."""
    broken = releases.from_working_tree("broken")
    atom = "_FIXED_WIDTH:\n            return encode_native(value"
    broken.replace("store/wire/plain_values.py", atom, f"{atom} and -value")
    broken.replace(
        "store/wire/values.py",
        "return decode_unchecked(data)",
        "return (x := decode_unchecked(data)) and -x",
    )
    deployment = deploy(EmbeddedMembers, release("head"), broken)
    deployment.boot()
    with pytest.raises(AssertionError, match=r"^lost write"):
        deployment.replace(1, broken)


def test_ignored_data_directory_is_caught(
    deploy: Deploy, release: Callable[[str], Release]
) -> None:
    """The member recovers from its peers, so its clients notice nothing."""
    broken = releases.from_working_tree("broken")
    broken.replace("replication/store.py", "data_dir.absolute()", 'data_dir.absolute() / "new"')
    deployment = deploy(EmbeddedMembers, release("head"), broken)
    deployment.boot()
    with pytest.raises(AssertionError, match=r"^node 1 did not reuse its data directory"):
        deployment.replace(1, broken)


def test_ignored_ais_state_is_caught(deploy: Deploy, release: Callable[[str], Release]) -> None:
    broken = releases.from_working_tree("broken")
    broken.replace("ais/daemon/storage.py", '"ais-state"', '"state"')
    deployment = deploy(Ais, release("head"), broken)
    deployment.boot()
    with pytest.raises(AssertionError, match=r"^lost write"):
        deployment.replace_all(broken)
