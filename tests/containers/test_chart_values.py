"""The chart's names, and the values that must reach all of its resources."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.containers.test_chart import CHART, EVERYTHING, find_pods, helm, render

pytestmark = pytest.mark.long
INSTANCE = "app.kubernetes.io/instance"


def write_parent(directory: Path, *aliases: str, chart: Path = CHART) -> Path:
    """Write a chart that depends on Unisono's, once for each alias."""
    shutil.copytree(chart, directory / "charts" / "unisono")
    dependencies = [{"name": "unisono", "version": "*", "alias": each} for each in aliases]
    parent = {"apiVersion": "v2", "name": "web", "version": "1.0.0", "dependencies": dependencies}
    (directory / "Chart.yaml").write_text(json.dumps(parent))
    values = {each: {"image": "unisono:dev"} for each in aliases}
    (directory / "values.yaml").write_text(json.dumps(values))
    return directory


def find_templates(node: object) -> Iterator[dict[str, Any]]:
    if isinstance(node, dict):
        if "containers" in node.get("spec", ()):
            yield node
        for child in node.values():
            yield from find_templates(child)


def find_spec(resources: list[dict[str, Any]], kind: str) -> Any:
    (spec,) = (each["spec"] for each in resources if each["kind"] == kind)
    return spec


@pytest.mark.parametrize(
    ("override", "name"), [("nameOverride=db", "shop-db"), ("fullnameOverride=db", "db")]
)
def test_override_replaces_the_name_everywhere(override: str, name: str) -> None:
    values = f"{EVERYTHING},keySecret=,networkPolicy.enabled=true"
    plain = helm("template", name, values=values)
    assert render(f"{values},{override}") == [*filter(None, yaml.safe_load_all(plain.stdout))]


def test_dependencies_share_no_name_or_selector(tmp_path: Path) -> None:
    parent = write_parent(tmp_path, "unisono", "Locks", "x" * 40)
    resources = render(
        "unisono.enabled=true,global.labels.team=a,global.imagePullSecrets={pull}", parent
    )
    names = [(each["kind"], each["metadata"]["name"]) for each in resources]
    assert len(names) == len({*names})
    services = [each for each in resources if each["kind"] == "Service"]
    clusters = sorted(each["spec"]["selector"][INSTANCE] for each in services)
    assert clusters == sorted(each["metadata"]["name"] for each in services)
    assert clusters[:2] == ["shop-locks", "shop-unisono"] and len(clusters[2]) == 40
    assert {each["metadata"]["labels"]["team"] for each in resources} == {"a"}
    pods = [pod for each in resources for pod in find_pods(each)]
    assert all(pod["imagePullSecrets"] == [{"name": "pull"}] for pod in pods)


def test_labels_annotations_and_limits_reach_every_pod() -> None:
    resources = render(
        f"{EVERYTHING},keySecret=,networkPolicy.enabled=true,commonLabels.team=a,"
        "commonAnnotations.owner=b,podLabels.tier=c,podAnnotations.mesh=on,"
        "jobs.podAnnotations.mesh=off,resources.limits.cpu=2,jobs.resources.limits.cpu=1,"
        r"backup.resources.limits.memory=1Gi,podLabels.app\.kubernetes\.io/instance=other"
    )
    for each in resources:
        assert each["metadata"]["labels"]["team"] == "a"
        assert each["metadata"]["annotations"]["owner"] == "b"
    limits = {}
    for template in (template for each in resources for template in find_templates(each)):
        (container,), metadata = template["spec"]["containers"], template["metadata"]
        assert metadata["labels"].items() >= {"team": "a", "tier": "c", INSTANCE: "shop"}.items()
        assert metadata["annotations"]["mesh"] == ("on" if container["name"] == "member" else "off")
        limits[container["name"]] = container["resources"]["limits"]
    small = {"cpu": 1, "memory": "256Mi"}
    assert limits == dict.fromkeys(("keygen", "check", "credentials", "backups"), small) | {
        "member": {"cpu": 2, "memory": "512Mi"},
        "placeholder": {"cpu": 2, "memory": "512Mi"},
        "backup": {"cpu": 2, "memory": "1Gi"},
    }
    # An upgrade cannot change these.
    members = find_spec(resources, "StatefulSet")
    assert members["volumeClaimTemplates"][0]["metadata"] == {"name": "data"}
    assert members["selector"]["matchLabels"] == {
        "app.kubernetes.io/name": "unisono",
        INSTANCE: "shop",
        "app.kubernetes.io/component": "member",
    }


def test_empty_list_in_the_network_policy_admits_only_the_charts_pods() -> None:
    assert "NetworkPolicy" not in {each["kind"] for each in render()}
    options = '--set-json=networkPolicy={"enabled": true, "clients": [], "monitoring": []}'
    resources = [*filter(None, yaml.safe_load_all(helm("template", "shop", options).stdout))]
    policy, members = find_spec(resources, "NetworkPolicy"), find_spec(resources, "StatefulSet")
    assert policy["podSelector"] == members["selector"]
    own = {"matchLabels": {"app.kubernetes.io/name": "unisono", INSTANCE: "shop"}}
    ports = members["template"]["spec"]["containers"][0]["ports"]
    assert policy["ingress"] == [
        {
            "ports": [{"port": port["containerPort"], "protocol": port.get("protocol", "TCP")}],
            "from": [{"podSelector": source}],
        }
        for port, source in zip(ports, (members["selector"], own, own), strict=True)
    ]


def test_values_that_an_older_release_lacks_have_the_same_defaults(tmp_path: Path) -> None:
    """`helm upgrade --reuse-values` replaces values.yaml with that of the installed chart."""
    chart = Path(shutil.copytree(CHART, tmp_path / "unisono"))
    values = yaml.safe_load((chart / "values.yaml").read_text())
    added = """nameOverride fullnameOverride enabled global commonLabels commonAnnotations podLabels
        podAnnotations jobs renewal networkPolicy"""
    for name in added.split():
        del values[name]
    del values["backup"]["resources"]
    (chart / "values.yaml").write_text(json.dumps(values))
    for each in ("", "backup.schedule=@daily,networkPolicy.enabled=true"):
        assert render(each, chart) == render(each)


def test_installed_cluster_keeps_its_name(tmp_path: Path) -> None:
    """A constant stands in for `lookup`: the StatefulSet of a dependency without a suffix."""
    parent = write_parent(tmp_path, "unisono")
    annotations = {"meta.helm.sh/release-name": "shop", "unisono/replicas": "3"}
    found = json.dumps({"items": [{"metadata": {"name": "shop", "annotations": annotations}}]})
    helpers = parent / "charts" / "unisono" / "templates" / "_helpers.tpl"
    lookup = 'lookup "apps/v1" "StatefulSet" .Release.Namespace ""'
    helpers.write_text(helpers.read_text().replace(lookup, f"fromJson `{found}`"))
    resources = render(chart=parent)
    assert find_spec(resources, "StatefulSet")["serviceName"] == "shop"
    assert "shop-keygen" not in {each["metadata"]["name"] for each in resources}
    renamed = helm("template", "shop", values="unisono.nameOverride=db", chart=parent)
    assert renamed.returncode and "set fullnameOverride=shop" in renamed.stderr


def test_credentials_do_not_wait_for_the_pods_of_a_parent() -> None:
    """Helm runs a hook only after `--wait`, so an ordinary job must do the same."""
    jobs = [x for x in render() if x["kind"] == "Job" and "credentials" in x["metadata"]["name"]]
    ordinary, hook = jobs
    assert "annotations" not in ordinary["metadata"]
    assert ordinary["spec"]["template"] == hook["spec"]["template"]
    assert ordinary["metadata"]["name"] not in {x["metadata"]["name"] for x in render("user=7")}
