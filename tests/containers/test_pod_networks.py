"""The chart on real Kubernetes clusters whose pods have IPv6 addresses, and a sidecar."""

import json

import pytest

from tests.containers.release import MEMBERS, Release, cluster_for_manual, namespace, procedure
from tests.rigs.containers.kubernetes import IPV4, IPV6, Family
from tests.rigs.containers.marks import MARKS

pytestmark = MARKS


def add_sidecar(shop: Release) -> None:
    """Add a container that the kubelet lists before the member, as an injector would."""
    read = "kubectl get statefulset/shop -o jsonpath={.spec.template.spec.containers[0]}"
    member = json.loads(shop.run(read))
    sidecar = {key: member[key] for key in ("image", "securityContext")}
    sidecar |= {"name": "istio-proxy", "command": ["sh", "-c", "trap exit TERM; sleep 1d & wait"]}
    change = [{"op": "add", "path": "/spec/template/spec/containers/-", "value": sidecar}]
    shop.box.run("kubectl", "patch", "statefulset/shop", "--type=json", "-p", json.dumps(change))


@pytest.mark.parametrize("families", [(IPV6,), (IPV4, IPV6)], ids=["ipv6", "dual-stack"])
def test_chart_serves_every_address_of_its_pods(families: tuple[Family, ...]) -> None:
    with cluster_for_manual(families) as box, namespace(box, "shop") as shop:
        install, status = procedure("Kubernetes")
        variable = "env.UNISONO_MEMBER_KEY_FILE=/key/./key"  # one that the chart sets too
        shop.run(f"{install} --set dnsCacheSeconds=0,backup.schedule=@yearly,{variable}")
        shop.start_application()
        shop.run(status)
        addresses = shop.run(
            f"kubectl get pods -l {MEMBERS} -o jsonpath={{..podIPs[*].ip}}"
        ).split()
        assert len(addresses) == 3 * len(families)
        assert sum(":" in each for each in addresses) == 3
        shop.run(*(f": </dev/tcp/{each}/7001" for each in addresses))

        earlier = shop.confirmed()
        shop.run(
            "kubectl create job backup --from=cronjob/shop-backup",
            "kubectl wait job/backup --for=condition=Complete --timeout=5m",
            procedure("Schedule backups")[1],
        )
        assert earlier <= shop.stored("shop.backup")

        with shop.observe():
            add_sidecar(shop)
            shop.wait_for_voters(3)
            shop.run(*procedure("Upgrade"))
            shop.wait_for_voters(3)
