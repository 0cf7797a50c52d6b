"""The procedures of the manual, on real Kubernetes. `pytest -s` shows the commands."""

import json
import os
from base64 import b64decode
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import asdict
from typing import Final, TypeAlias

import pytest

from tests.containers.release import (
    IMAGES,
    MEMBERS,
    SECONDS_MAX,
    Impact,
    Release,
    cluster_for_manual,
    name_images,
    namespace,
    procedure,
)
from tests.rigs.containers.kubernetes import NODES, added_node, dead_node
from tests.rigs.containers.marks import MARKS
from tests.rigs.containers.sandbox import Sandbox
from tests.rigs.debian import ROOT
from tests.rigs.processes.programs import wait_until
from tests.upgrade.releases import PINNED

pytestmark = MARKS
CHART: Final = "packaging/helm/unisono"
Report: TypeAlias = Callable[[str, Impact], None]


def install_quickly() -> str:
    """Return the command that installs the chart, for a test that may lose its locks."""
    return f"{procedure('Kubernetes')[0]} --set dnsCacheSeconds=0"


@pytest.fixture(scope="module")
def box() -> Iterator[Sandbox]:
    with cluster_for_manual() as box:
        yield box


@pytest.fixture
def shop(box: Sandbox, request: pytest.FixtureRequest) -> Iterator[Release]:
    """Provide three members and a running application."""
    with namespace(box, request.node.name.replace("_", "-")[:63]) as shop:
        install, status = procedure("Kubernetes")
        shop.run(install)
        shop.start_application()  # its lock waits for the lock delay
        shop.run(status)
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


def restart_in_place(shop: Release, member: str) -> None:
    """Delete a member's pod, and check that it returns to its node."""
    node = shop.nodes()[member]
    shop.delete(f"pod/{member}")
    shop.retry(f"kubectl wait --for=condition=Ready pod/{member}")
    assert shop.nodes()[member] == node


@pytest.mark.parametrize("replicas", [3, 5])
def test_lost_node_is_replaced(box: Sandbox, replicas: int, report: Report) -> None:
    """The node has `shop-0` and its volume. Before it is replaced, another member restarts."""
    with namespace(box, f"lost-node-{replicas}") as shop:
        shop.run(f"{install_quickly()} --set replicas={replicas},storage.class=local")
        nodes = shop.nodes()
        counts, dead = Counter(nodes.values()), nodes["shop-0"]
        assert max(counts.values()) == replicas // 2
        lost = [member for member, node in nodes.items() if node == dead]
        crowded = max(counts.keys() - {dead}, key=counts.__getitem__)
        shop.start_application(crowded)
        with dead_node(box, dead), ExitStack() as stack, shop.observe() as impact:
            shop.retry("kubectl wait --for=condition=Ready=false pod/shop-0")
            assert "absent" in shop.run(*procedure("Lose a node"))
            assert "absent" in shop.run(procedure("Kubernetes")[1] + " || true")
            shop.run(
                f"helm upgrade shop {CHART} --reuse-values --set 'clients.billing={{--admin}}'"
            )
            shop.run("kubectl get secret shop-client-billing -o yaml | grep credentials.pem:")
            read_secret = "kubectl get secret shop-client-app -o jsonpath={.data}"
            earlier = shop.run(read_secret)
            job = shop.run(*procedure("Renew credentials")).split()[0]
            shop.run(f"kubectl wait {job} --for=condition=Complete --timeout=5m")
            assert shop.run(read_secret) != earlier
            if replicas == 3:
                assert "not ready: shop-0" in shop.fail(*procedure("Upgrade"))

            shop.run(procedure("Lose a node", 1)[0].replace("node1", dead))
            shop.retry(f"! kubectl get pods -l {MEMBERS} -o wide | grep {dead}")
            restart_in_place(shop, next(x for x, node in nodes.items() if node == crowded))

            name_images(box, stack.enter_context(added_node(box)))
            delete, wait = procedure("Lose a node", 2)
            shop.run(delete + "".join(f" pvc/data-{each} pod/{each}" for each in lost[1:]), wait)
            shop.wait_for_voters(replicas)
            assert max(Counter(shop.nodes().values()).values()) == replicas // 2
        report("lost node", impact)


@pytest.mark.xfail(
    strict=True,
    raises=pytest.RaisesExc(AssertionError, match="^shop-1 is stranded"),
    reason="the scheduler gives the free place to the member that has waited for a node",
)
def test_member_keeps_its_node_beside_one_without_a_claim(box: Sandbox) -> None:
    """There is no spare node, as if the manual's advice to add one first had been skipped."""
    with namespace(box, "no-spare-node") as shop:
        shop.run(f"{install_quickly()} --set storage.class=local")
        nodes = shop.nodes()
        shop.run(f"kubectl cordon {nodes['shop-0']}")
        shop.lose_volumes(0)
        shop.retry("kubectl wait --for=condition=PodScheduled=false pod/shop-0")
        shop.delete("pod/shop-1")
        wait_until(lambda: nodes["shop-1"] in shop.nodes().values(), SECONDS_MAX, pause=1)
        assert shop.nodes().get("shop-1") == nodes["shop-1"], "shop-1 is stranded"


def install_previous_chart(shop: Release) -> None:
    shop.run(f"git -C {ROOT} archive --prefix=previous/ {PINNED} packaging | tar x")
    install = install_quickly().replace(CHART, f"previous/{CHART}")
    shop.run(f"{install} --set storage.class=local")


def test_members_keep_their_nodes_from_the_previous_release(box: Sandbox) -> None:
    """They return after an upgrade, after growth and beside a cordoned node. The key stays."""
    with namespace(box, "previous") as shop:
        install_previous_chart(shop)
        shop.start_application()
        read_key = "kubectl get secret shop-key -o jsonpath={.data.key}"
        key, nodes = shop.run(read_key), shop.nodes()
        with shop.observe():
            shop.run(*procedure("Upgrade"))
            shop.run(procedure("Grow and shrink")[0].replace("replicas=3", "replicas=5"))
            shop.wait_for_voters(5)
            assert "credentials.pem:" not in shop.run("helm status shop -o yaml")
            assert shop.run(read_key) == key and nodes.items() < shop.nodes().items()
            (emptiest, _), (crowded, count) = Counter(shop.nodes().values()).most_common()[::-2]
            assert count == 2
            drain = f"kubectl drain --pod-selector={MEMBERS} --delete-emptydir-data"
            shop.run(f"{drain} {emptiest}")
            restart_in_place(shop, next(x for x, node in nodes.items() if node == crowded))


def test_shared_node_is_reported_and_relieved(box: Sandbox) -> None:
    def diagnose() -> str:
        return shop.run("kubectl exec service/shop -- unisono doctor || true")

    with namespace(box, "shared-node") as shop:
        shop.run("kubectl cordon node2 node3")
        shop.run(f"{install_quickly()} --set spread=ScheduleAnyway,storage.class=local")
        assert "3 of 3 voters run on node1" in diagnose()
        shop.run("kubectl uncordon node2 node3")
        spread = f"helm upgrade shop {CHART} --reuse-values --set spread=DoNotSchedule --wait"
        assert "could return to node1" in shop.fail(spread)
        for member in ("shop-0", "shop-1"):
            shop.run(*(each.replace("shop-0", member) for each in procedure("Move a member")))
            shop.wait_for_voters(3)
        shop.run(spread)
        assert sorted(shop.nodes().values()) == [*NODES]
        assert "No problems found" in diagnose()


def test_dependency_runs_under_a_quota_and_prints_no_key(box: Sandbox) -> None:
    """The parent has a Service with the release's name. This rig does not enforce the policy."""
    limit = {"resources": {"limits": {"cpu": "2"}}}
    values = {
        "image": IMAGES[0],
        "dnsCacheSeconds": 0,
        "backup": {"schedule": "@yearly"},
        "networkPolicy": {"enabled": True},
        "jobs": limit,
        **limit,
    }
    (box.directory / "web.json").write_text(json.dumps({"unisono": values}))
    with namespace(box, "dependency") as web:
        web.run(
            "kubectl create quota cpu --hard=limits.cpu=100",
            f"helm create web; cp -rL {CHART} web/charts",
            "helm install web web -f web.json --set replicaCount=0 --wait",
            "kubectl get service/web networkpolicy/web-unisono",
            "kubectl exec service/web-unisono -- unisono status",
            "kubectl get secret web-unisono-client-app -o yaml | grep credentials.pem:",
            "kubectl create job backup --from=cronjob/web-unisono-backup",
            "kubectl wait job/backup --for=condition=Complete --timeout=5m",
            "kubectl exec deploy/web-unisono-backups -- cat latest > web.backup",
            "unisono admin verify web.backup",
        )
        key = web.run("kubectl get secret web-unisono-key -o jsonpath={.data.key}")
        printed = web.run(
            "helm get all web", "helm upgrade web web --reuse-values --dry-run=server"
        )
        assert key not in printed and b64decode(key).decode().strip() not in printed
        assert "credentials.pem:" not in web.run("helm status web -o yaml")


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
        shop.run(*procedure("Recover from two lost volumes"))
        shop.wait_for_voters(3)
        assert shop.stored() == saved
        shop.start_application()


def test_two_lost_volumes_are_recovered_once(shop: Release) -> None:
    original = shop.status()["cluster"]
    earlier = shop.confirmed()
    shop.wait_for_writes()
    shop.lose_volumes(0, 2)
    shop.retry("kubectl exec shop-2 -- unisono admin ready --live")
    assert "no majority" in shop.fail("kubectl exec shop-1 -- unisono admin status")

    read_uid = "kubectl get pod shop-1 -o jsonpath={.metadata.uid}"
    survivor = shop.run(read_uid)
    shop.run(*procedure("Recover from two lost volumes"))
    assert shop.run(read_uid) == survivor, "an empty member could have taken its node"
    shop.wait_for_voters(3)
    assert earlier <= shop.stored("survivor.backup") <= shop.stored()
    forced = shop.status()["cluster"]
    assert forced != original
    shop.wait_for_writes()
    shop.wait_for_lock()

    # Without a majority at its start, only the missing file keeps the survivor from forcing again.
    earlier = shop.confirmed()
    shop.delete(f"pods -l {MEMBERS}")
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
