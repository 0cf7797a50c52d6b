"""The procedures of the manual, on real Kubernetes. `pytest -s` shows the commands."""

import json
import os
import re
from collections.abc import Callable, Iterator
from dataclasses import asdict
from typing import TypeAlias

import pytest

from tests.containers.release import IMAGES, MEMBERS, Impact, Release, namespace, procedure
from tests.rigs.containers.docker import IMAGE
from tests.rigs.containers.kubernetes import NODES, kubernetes
from tests.rigs.containers.marks import MARKS
from tests.rigs.containers.sandbox import Sandbox
from tests.rigs.debian import ROOT

pytestmark = MARKS
Report: TypeAlias = Callable[[str, Impact], None]


def install_quickly() -> str:
    """Return the command that installs the chart, for a test that may lose its locks."""
    return f"{procedure('Kubernetes')[0]} --set dnsCacheSeconds=0"


@pytest.fixture(scope="module")
def box() -> Iterator[Sandbox]:
    with kubernetes() as box:
        (box.directory / "packaging").symlink_to(ROOT / "packaging")
        for node in NODES:
            ctr = "ctr", "--address", f"/run/{node}.sock", "--namespace", "k8s.io"
            box.run(*ctr, "images", "tag", f"docker.io/library/{IMAGE}", *IMAGES)
        yield box


@pytest.fixture
def shop(box: Sandbox, request: pytest.FixtureRequest) -> Iterator[Release]:
    """Provide three members and a running application."""
    with namespace(box, request.node.name.replace("_", "-")[:63]) as shop:
        shop.run(*procedure("Kubernetes"))
        shop.start_application()
        yield shop


@pytest.fixture
def report(record_property: Callable[[str, object], None]) -> Report:
    return lambda name, impact: record_property(name, asdict(impact) | {"load": os.getloadavg()[0]})


def test_upgrade_keeps_writes_and_locks(shop: Release, report: Report) -> None:
    with shop.observe() as impact:
        shop.run(*procedure("Upgrade"))
    report("rolling restart", impact)
    assert not impact.locks_lost
    images = shop.run(f"kubectl get pods -l {MEMBERS} -o jsonpath={{..spec.containers[0].image}}")
    assert images.split() == [IMAGES[1]] * 3


def test_drain_keeps_writes_and_locks(shop: Release, report: Report) -> None:
    """While a member is away, neither a second drain nor an upgrade may stop another."""
    nodes = shop.run(f"kubectl get pods -l {MEMBERS} -o jsonpath={{..nodeName}}").split()
    assert sorted(nodes) == [*NODES]
    drain = f"kubectl drain --pod-selector={MEMBERS} --delete-emptydir-data"
    with shop.observe() as impact:
        for node in nodes:
            shop.run(f"{drain} {node}")
            if node == nodes[0]:
                assert "disruption budget" in shop.fail(f"{drain} {nodes[1]} --timeout=3s")
                assert "not ready: shop-0" in shop.fail(*procedure("Upgrade"))
            shop.run(f"kubectl uncordon {' '.join(nodes)}")
            shop.wait_for_voters(3)
    report("drain", impact)
    assert not impact.locks_lost


def test_scheduled_backup_is_restored_into_an_empty_namespace(box: Sandbox) -> None:
    schedule, fetch = procedure("Schedule backups")
    with namespace(box, "original") as shop:
        shop.run(install_quickly())
        shop.start_application()
        earlier = shop.confirmed()
        shop.run(schedule.replace("0 3 * * *", "* * * * *") + " --set backup.keep=2")
        shop.retry(fetch)
        assert earlier <= shop.stored("shop.backup")

        shop.run(schedule)
        listing = "kubectl exec deploy/shop-backups -- sh -c 'ls *.backup'"
        first = shop.run(listing).split()[0]
        for name in ("second", "third"):
            earlier = shop.confirmed()
            shop.run(
                f"kubectl create job {name} --from=cronjob/shop-backup",
                f"kubectl wait job/{name} --for=condition=Complete --timeout=5m",
            )
        kept = shop.run(listing).split()
        assert len(kept) == 2 and first not in kept
        shop.run(fetch)
        saved = shop.stored("shop.backup")
        assert earlier <= saved

    install, wait, restore = procedure("Restore a backup")
    with namespace(box, "restored") as shop:
        shop.run(f"{install} --set dnsCacheSeconds=0", wait)
        shop.fail(restore.replace("< shop.backup", "< <(head -c 200 shop.backup)"))
        shop.retry("kubectl exec shop-1 -- unisono admin status | grep 'needs all 3 members'")
        shop.run(restore)
        shop.wait_for_voters(3)
        assert shop.stored() == saved

        # `restore` is still set, but shop-0 must not wait for another backup.
        shop.lose_volumes(0)
        shop.wait_for_voters(3)
        assert shop.stored() == saved

        # The same goes for a survivor without a majority.
        shop.lose_volumes(0, 2)
        swap = {"shop-0": "shop-1", "shop-1": "shop-0"}
        for command in procedure("Recover from two lost volumes"):
            shop.run(re.sub("shop-[01]", lambda name: swap[name[0]], command))
        shop.wait_for_voters(3)
        assert shop.stored() == saved
        shop.start_application()


def test_two_lost_volumes_are_recovered_once(shop: Release) -> None:
    original = shop.status()["cluster"]
    earlier = shop.confirmed()
    shop.wait_for_writes()
    shop.lose_volumes(1, 2)
    shop.retry("kubectl exec shop-2 -- unisono admin ready --live")
    assert "no majority" in shop.fail("kubectl exec shop-0 -- unisono admin status")

    backup, request, restart = procedure("Recover from two lost volumes")
    shop.run(backup, request, restart)
    shop.wait_for_voters(3)
    assert earlier <= shop.stored("survivor.backup") <= shop.stored()
    forced = shop.status()["cluster"]
    assert forced != original
    shop.wait_for_writes()
    shop.wait_for_lock()

    # Without a majority at its start, only the missing file keeps the survivor from forcing again.
    earlier = shop.confirmed()
    shop.run(f"kubectl delete pods -l {MEMBERS}")
    assert shop.status()["cluster"] == forced
    assert earlier <= shop.stored()


def test_cluster_grows_shrinks_and_grows_again(box: Sandbox, report: Report) -> None:
    (grow,) = procedure("Grow and shrink")
    *remove, shrink = procedure("Grow and shrink", 1)
    with namespace(box, "scaling") as shop:
        shop.run(f"{procedure('Kubernetes')[0]} --set replicas=1")
        shop.start_application()
        with shop.observe() as impact:
            # Reverting in the middle of the rollout would stop a member that has just got its vote.
            shop.run(grow.removesuffix(" --wait"))
            shop.retry("kubectl exec shop-0 -- unisono admin members | grep 'shop-[12].*voter'")
            assert "still vote" in shop.fail("helm rollback shop 1")
            shop.run("helm rollback shop 2")
            shop.wait_for_voters(3)
            assert "still vote" in shop.fail(shrink)
            assert "helm upgrade" in shop.fail("kubectl scale statefulset/shop --replicas=1")
            patch = json.dumps({"spec": {"replicas": 0}})
            assert "helm upgrade" in shop.fail(f"kubectl patch statefulset/shop -p '{patch}'")
        report("growth", impact)
        assert not impact.locks_lost

        with shop.observe() as impact:
            shop.run(*remove, shrink)
            shop.wait_for_voters(1)
        report("shrinking to one", impact)

        with shop.observe() as impact:
            shop.run(grow)
            shop.wait_for_voters(3)
        report("second growth", impact)
        assert not impact.locks_lost


def test_key_is_rotated_only_after_clients_have_renewed(shop: Release) -> None:
    *install, renew, remove = procedure("Rotate the key")
    ready = "kubectl exec -i shop-0 -- sh -c 'umask 077; cat >/tmp/old.pem; unisono admin ready {}'"
    ready = ready.format("--url tls://shop:7001 --credentials /tmp/old.pem") + " < old.pem"
    with shop.observe() as impact:
        shop.run("kubectl exec writer -- cat /unisono/credentials.pem > old.pem", *install)
        assert "app at" in shop.fail("kubectl exec shop-0 -- unisono auth keyring remove")
        shop.run(ready, renew, remove)
        shop.fail(ready)

        # A rollback must not bring back the old key, with which an empty member could not join.
        shop.run("helm rollback shop 1")
        shop.lose_volumes(1)
        shop.wait_for_voters(3)
    assert not impact.locks_lost

    # The volumes outlive the release, and so must their key.
    earlier = shop.confirmed()
    shop.run("helm uninstall shop --wait --cascade=foreground", install_quickly())
    key = shop.run("kubectl get secret shop-key -o jsonpath={.data.key} | base64 -d")
    assert key == shop.run("cat new.key")
    assert earlier <= shop.stored()
