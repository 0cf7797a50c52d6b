"""The Helm chart without a cluster: what it renders, and what its scripts decide."""

import importlib
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from types import ModuleType
from typing import Any, Final

import pytest
import yaml

import unisono
from tests.containers.release import procedure
from tests.rigs.debian import ROOT
from tests.support.cases import in_one_test
from unisono.store.commands.member.command import parse

CHART: Final = ROOT / "packaging" / "helm" / "unisono"
EVERYTHING: Final = (
    "replicas=5,restore=true,keySecret=own,storage.class=fast,backup.schedule=@daily,"
    "monitoring.serviceMonitor=true,monitoring.alerts=true,monitoring.labels.release=metrics,"
    "clients.billing={--write,billing/},nodeSelector.disk=ssd,env.UNISONO_MEMBER_NAMESPACE=shop"
)
VALUES: Final = ["", "replicas=1,admissionPolicy=false,clients.app=null,user=null", EVERYTHING]
READY: Final = {"name": "member", "state": {"running": {}}, "started": True, "ready": True}
RESTRICTED_VOLUMES: Final = {"configMap", "emptyDir", "persistentVolumeClaim", "secret"}


def helm(
    *arguments: object, values: str = "", chart: Path = CHART
) -> subprocess.CompletedProcess[str]:
    program = shutil.which("helm", path=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    if program is None:
        assert not os.environ.get("CI"), "CI must check the chart, but `make setup` found no Helm"
        pytest.skip("needs helm on PATH, or micromamba for `make setup` to install it")
    command = [program, *map(str, arguments), chart, "--set=image=unisono:dev", f"--set={values}"]
    return subprocess.run(command, capture_output=True, text=True)


def render(values: str = "", chart: Path = CHART) -> list[dict[str, Any]]:
    result = helm("template", "shop", values=values, chart=chart)
    assert result.returncode == 0, result.stderr
    return [*filter(None, yaml.safe_load_all(result.stdout))]


def find_pods(node: object) -> Iterator[dict[str, Any]]:
    if isinstance(node, dict):
        if "containers" in node:
            yield node
        for child in node.values():
            yield from find_pods(child)


@pytest.mark.long
@pytest.mark.parametrize("values", VALUES, ids=["default", "least", "most"])
def test_chart_passes_lint_and_pod_security(values: str) -> None:
    lint = helm("lint", "--strict", values=values)
    assert lint.returncode == 0, lint.stdout + lint.stderr
    resources = render(values)
    pods = [pod for each in resources for pod in find_pods(each)]
    workloads = {"StatefulSet", "Deployment", "ReplicaSet", "Job", "CronJob"}
    assert len(pods) == sum(each["kind"] in workloads for each in resources) >= 2
    for pod in pods:
        assert not {"hostNetwork", "hostPID", "hostIPC", "initContainers"} & pod.keys()
        assert pod["securityContext"]["runAsNonRoot"]
        assert pod["securityContext"].get("runAsUser") != 0
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        assert all(volume.keys() & RESTRICTED_VOLUMES for volume in pod.get("volumes", ()))
        for container in pod["containers"]:
            assert container["securityContext"] == {
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
            }
            assert not any("hostPort" in port for port in container.get("ports", ()))
            assert container["resources"]["requests"].keys() == {"cpu", "memory"}


@pytest.mark.long
def test_optional_resources_follow_the_values() -> None:
    resources = render(EVERYTHING)
    specs = {each["kind"]: each.get("spec") for each in resources}
    alerts = ROOT / "packaging" / "prometheus" / "alerts.yml"
    assert specs["PrometheusRule"] == yaml.safe_load(alerts.read_text())
    assert specs["ServiceMonitor"]["selector"]["matchLabels"] == specs["Service"]["selector"]
    rules = [rule for each in resources for rule in each.get("rules", ())]
    assert [x["resourceNames"] for x in rules if "secrets" in x["resources"]] == [
        ["shop-client-app", "shop-client-billing"]
    ]
    (member,) = specs["StatefulSet"]["template"]["spec"]["containers"]
    variables = {each["name"]: each.get("value") or each["valueFrom"] for each in member["env"]}
    assert variables.pop("UNISONO_MACHINE") == {"fieldRef": {"fieldPath": "spec.nodeName"}}
    assert variables.pop("POD_IPS") == {"fieldRef": {"fieldPath": "status.podIPs"}}
    options = parse([], variables)
    assert all(getattr(options, x.removeprefix("UNISONO_MEMBER_").lower()) for x in variables)
    assert options.peers == [f"shop-{each}.shop:7000" for each in range(5)]


@pytest.mark.long
@pytest.mark.parametrize("name", ["UNISONO_MEMBER_NAME", "UNISONO_MACHINE", "UNISONO_MEMBER_PROBE"])
def test_variable_replaces_the_charts_own(name: str) -> None:
    members, _ = render_members(f"env.{name}=mine")
    (member,) = members["spec"]["template"]["spec"]["containers"]
    assert [x for x in member["env"] if x["name"] == name] == [{"name": name, "value": "mine"}]


@pytest.mark.long
def test_names_stay_strings() -> None:
    """YAML would read each of these as a number or a boolean."""

    def walk(node: object) -> Iterator[object]:
        if isinstance(node, dict | list):
            for child in node.values() if isinstance(node, dict) else node:
                yield from walk(child)
        else:
            yield node

    def list_types(name: str, secret: str) -> list[type]:
        names = f"fullnameOverride={name},keySecret={secret},storage.class={secret}"
        result = helm("template", "shop", f"--set-string={names}", values="backup.schedule=@daily")
        return [*map(type, walk([*yaml.safe_load_all(result.stdout)]))]

    assert list_types("on", "2027") == list_types("shop", "own") != []


def render_members(values: str) -> tuple[dict[str, Any], list[str]]:
    """Return the StatefulSet, and what the check is told about it."""
    resources = render(values)
    (members,) = (each for each in resources if each["kind"] == "StatefulSet")
    containers = (pod["containers"][0] for each in resources for pod in find_pods(each))
    return members, next(each["args"] for each in containers if each["name"] == "check")


@pytest.mark.long
@pytest.mark.parametrize(
    ("values", "limits"),
    [("replicas=1", [1]), ("", [1]), ("replicas=5", [2]), ("spread=ScheduleAnyway", [])],
)
def test_limit_for_a_node_does_not_depend_on_the_others(values: str, limits: list[int]) -> None:
    members, (per_node, _) = render_members(values)
    rules = members["spec"]["template"]["spec"]["topologySpreadConstraints"]
    hard = [each for each in rules if each["whenUnsatisfiable"] == "DoNotSchedule"]
    assert [each["maxSkew"] for each in hard] == limits
    assert all(each["minDomains"] > 100_000 for each in hard)
    assert [int(per_node)] == (limits or [3])


@pytest.mark.long
def test_placeholders_need_the_same_room_as_members() -> None:
    specs = {each["kind"]: each.get("spec") for each in render(EVERYTHING)}
    member, placeholder = (specs[x]["template"]["spec"] for x in ("StatefulSet", "ReplicaSet"))
    assert specs["ReplicaSet"]["replicas"] == 0
    assert placeholder["nodeSelector"] == member["nodeSelector"]
    assert placeholder["containers"][0]["resources"] == member["containers"][0]["resources"]
    limit = member["topologySpreadConstraints"][0]
    key = "app.kubernetes.io/component"
    own = specs["ReplicaSet"]["template"]["metadata"]["labels"][key]
    components = [limit["labelSelector"]["matchLabels"].pop(key), own]
    assert components == ["member", "placeholder"]
    limit["labelSelector"]["matchExpressions"] = [
        {"key": key, "operator": "In", "values": components}
    ]
    assert placeholder["topologySpreadConstraints"] == [limit]


@pytest.mark.long
def test_digest_changes_only_with_the_pod_template() -> None:
    digests = []
    for values in ("", "clients.web={--admin},backup.schedule=@daily", "replicas=5", "env.A=b"):
        members, (_, digest) = render_members(values)
        assert members["metadata"]["annotations"]["unisono/template"] == digest
        digests.append(digest)
    assert digests[0] == digests[1] and len({*digests}) == 3


@pytest.mark.long
@pytest.mark.parametrize(("script", "first", "last"), [("check", -1, 0), ("keygen", -3, -2)])
def test_hook_can_run_before_the_release_exists(script: str, first: int, last: int) -> None:
    """Argo CD runs the hooks of an upgrade before its first sync."""
    weights, hooks = {}, {}
    for each in render():
        annotations = each["metadata"].get("annotations", {})
        if "pre-upgrade" in annotations.get("helm.sh/hook", ""):
            assert each["metadata"]["name"] in {"shop-check", "shop-keygen"}
            if each["metadata"]["name"] != f"shop-{script}":
                continue
            hooks[each["kind"]] = each
            weights[each["kind"]] = int(annotations.get("helm.sh/hook-weight", 0))
    assert weights.pop("ReplicaSet", None) == (first if script == "check" else None)
    assert weights == {
        "ConfigMap": first,
        "ServiceAccount": first,
        "Role": first,
        "RoleBinding": first,
        "Job": last,
    }
    (pod,) = find_pods(hooks["Job"])
    assert pod["serviceAccountName"] == hooks["ServiceAccount"]["metadata"]["name"]
    (volume,) = pod["volumes"]
    assert volume["configMap"]["name"] == hooks["ConfigMap"]["metadata"]["name"]
    assert hooks["ConfigMap"]["data"].keys() == {f"{script}.py", "common.py"}


@pytest.mark.long
def test_rendering_without_a_cluster_generates_no_key() -> None:
    """Nor any other Secret: `helm status --output json` prints their live state."""
    assert not [each for each in render() if each["kind"] == "Secret"]


@pytest.mark.long
@pytest.mark.parametrize("values", ["image=", "replicas=2", "replica=3", "backup.keep=0"])
def test_invalid_values_are_refused(values: str) -> None:
    result = helm("template", "shop", values=values)
    assert result.returncode and values.partition("=")[0].split(".")[-1] in result.stderr


def test_chart_has_the_version_of_the_project() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == unisono.__version__


# -- the scripts -----------------------------------------------------------------------------------


def load(name: str) -> ModuleType:
    """Import a script, without leaving its modules under their generic names."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(CHART / "scripts")
        module = importlib.import_module(name)
    del sys.modules[name], sys.modules["common"]
    return module


def states(text: str) -> dict[int, str]:
    names = {"+": "ready", "s": "starting", "-": "down"}
    return {ordinal: names[each] for ordinal, each in enumerate(text) if each != " "}


@in_one_test(
    ("pods", "voters", "wanted", "reason"),
    [
        ("+++", {0}, 1, ""),
        ("+--", {0}, 1, ""),
        ("+++", {0, 1}, 1, "remove-member shop-1.shop:7000"),
        ("+++  ", {0, 1, 2, 4}, 3, "remove-member shop-4.shop:7000"),
        ("+++s-", {0, 1, 2}, 3, "shop-3 is about to get a vote"),
        ("---", set(), 1, "the voters are unknown"),
        ("---", set(), 3, ""),
    ],
)
def test_shrinking_stops_no_voter(pods: str, voters: set[int], wanted: int, reason: str) -> None:
    problem = load("check").explain_shrink("shop", wanted, states(pods), voters)
    assert reason in problem and bool(reason) == bool(problem)


@in_one_test(
    ("node", "container", "expected"),
    [
        ("", None, "down"),
        ("a", None, "starting"),
        ("a", {"state": {"waiting": {"reason": "ContainerCreating"}}}, "starting"),
        ("a", {"state": {"waiting": {"reason": "ImagePullBackOff"}}}, "down"),
        ("a", {"state": {"terminated": {}}}, "down"),
        ("a", {"state": {"running": {}}, "started": False}, "starting"),
        ("a", {"state": {"running": {}}, "started": True, "ready": False}, "down"),
        ("a", {"state": {"running": {}}, "started": True, "ready": True}, "ready"),
    ],
)
def test_pod_is_starting_while_it_may_get_a_vote(
    node: str, container: dict[str, Any] | None, expected: str
) -> None:
    sidecar = READY | {"name": "istio-proxy"}
    for others in ([], [sidecar]):
        statuses = [*others, {"name": "member", **container}] if container else others
        pod = {
            "metadata": {},
            "spec": {"nodeName": node} if node else {},
            "status": {"containerStatuses": statuses} if statuses else {},
        }
        assert load("check").read_state(pod) == expected


@in_one_test(
    ("addresses", "serve", "probe"),
    [
        ("192.0.2.1", "0.0.0.0:7001", "0.0.0.0:7002"),
        ("2001:db8::1", "[::]:7001", "[::]:7002"),
        ("2001:db8::1,192.0.2.1", "[::]:7001,0.0.0.0:7001", "[::]:7002"),
    ],
)
def test_member_serves_each_family_of_its_pod(addresses: str, serve: str, probe: str) -> None:
    variables = load("start").choose_listeners(addresses)
    assert variables == {"UNISONO_MEMBER_SERVE": serve, "UNISONO_MEMBER_PROBE": probe}
    assert len(parse(["--key-file", "key"], variables).serve) == len(addresses.split(","))


@in_one_test(
    ("pods", "wanted", "is_safe"),
    [
        ("+", 1, True),
        ("+", 3, True),
        ("+++", 3, True),
        ("++-", 3, True),  # the rollback of an image that does not start
        ("---", 3, True),
        ("+s+", 3, False),
        (" ++", 3, False),
        ("-++++", 5, True),
        ("-++++", 3, False),
        ("-+-++", 5, False),
    ],
)
def test_restart_keeps_the_majority(pods: str, wanted: int, is_safe: bool) -> None:
    assert bool(load("check").explain_restart("shop", wanted, states(pods))) != is_safe


@in_one_test(
    ("nodes", "per_node", "recorded", "reason"),
    [
        ("-bc", 1, "same", ""),
        ("-bc", 1, "other", "not ready: shop-0"),
        ("-bc", 1, None, "not ready: shop-0"),
        ("abc", 1, None, ""),
        ("?bc", 1, "other", "not ready: shop-0"),
        ("!bc", 1, "other", "not ready: shop-0"),
        ("abcab", 1, "other", ""),
        ("aabbc", 1, "other", "only 1 of shop-0, shop-1 could return to a"),
        ("aaa", 3, "other", ""),
    ],
)
def test_check_blocks_only_restarts_that_do_harm(
    nodes: str, per_node: int, recorded: str | None, reason: str
) -> None:
    """Three members are wanted, and those beyond have no vote. A "-" has no node.

    "?" is a dead node that only the members have noticed, and "!" one that only Kubernetes has.
    """
    check = load("check")
    status = {"containerStatuses": [READY]}
    specs = ({} if node == "-" else {"nodeName": node} for node in nodes)
    pods = [
        {"metadata": {"name": f"shop-{ordinal}"}, "spec": spec, "status": status}
        for ordinal, spec in enumerate(specs)
    ]
    if nodes[0] == "!":
        pods[0]["status"] = {**status, "conditions": [{"type": "Ready", "status": "False"}]}
    metrics = {f'voter_present{{member="shop-{x}.shop:7000"}}': nodes[x] != "?" for x in range(3)}
    sets = [{"metadata": {"annotations": {"unisono/template": recorded}} if recorded else {}}]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(check, "call_api", lambda x: {"items": pods if "pods" in x else sets})
        patch.setattr(check, "read_metrics", lambda _: {"ready": 1, **metrics})
        with pytest.raises(SystemExit, match=reason) if reason else nullcontext():
            check.main("shop", 3, per_node, "same")


@in_one_test(
    ("members", "per_node", "room", "is_running", "scaled", "reason"),
    [
        ("+++", 2, 2, True, [2, 0], ""),
        ("+++", 2, 1, True, [2, 0], "room for only 1 of 2"),
        ("++-", 2, 2, True, [3, 0], "room for only 2 of 3"),
        ("+++", 5, 0, True, [], ""),
        ("++++v", 2, 0, True, [], ""),
        ("++++-", 2, 0, True, [], "shop-4 has no volume"),
        ("++++-", 5, 0, True, [], ""),
        ("++++-", 2, 0, False, [], ""),
        ("+++++--", 2, 0, True, [], ""),
    ],
)
def test_check_lets_no_member_wait_for_the_place_of_another(
    members: str, per_node: int, room: int, is_running: bool, scaled: list[int], reason: str
) -> None:
    """Five members are wanted. A "v" has a volume but no node, and a "-" has neither."""
    check, counts = load("check"), []
    status = {"containerStatuses": [READY]}

    def call_api(resource: str, body: Any = None) -> Any:
        if body:
            return counts.append(body["spec"]["replicas"])
        if resource.startswith("statefulsets"):
            return {"items": [{"metadata": {"annotations": {"unisono/replicas": len(members)}}}]}
        if resource.endswith("placeholder"):
            specs = [{"nodeName": "a"} if each < room else {} for each in range(counts[-1])]
        elif resource.startswith("pods"):
            specs = [{"nodeName": f"n{i}"} if x == "+" else {} for i, x in enumerate(members)]
        else:
            specs = [{} if each == "-" else {"volumeName": "a"} for each in members]
        items = (
            {"metadata": {"name": f"shop-{ordinal}"}, "spec": spec, "status": status}
            for ordinal, spec in enumerate(specs)
        )
        return {"items": [*items]}

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(check, "ROOM_SECONDS", 0)
        patch.setattr(check, "call_api", call_api)
        patch.setattr(check, "read_voters", lambda *_: {0: True} if is_running else {})
        with pytest.raises(SystemExit, match=reason) if reason else nullcontext():
            check.main("shop", 5, per_node, "new")
    assert counts == scaled


@pytest.mark.parametrize(
    ("age", "has_majority", "count"), [(0, False, 1), (3600, False, 0), (0, True, 0)]
)
def test_request_to_force_applies_at_most_once(
    age: int, has_majority: bool, count: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    start, commands = load("start"), []
    monkeypatch.setenv("UNISONO_MEMBER_PEERS", "shop-0.shop:7000,shop-1.shop:7000")
    monkeypatch.setattr(start, "read_metrics", lambda _: {"ready": has_majority})
    monkeypatch.setattr(subprocess, "run", lambda command, **_: commands.append(command))
    monkeypatch.setattr(os, "sync", lambda: None)
    request = tmp_path / Path(procedure("Recover from two lost volumes")[1].split()[-1]).name
    request.touch()
    os.utime(request, (time.time() - age,) * 2)
    for _ in range(2):
        start.force_if_requested(tmp_path / "member")
    assert len(commands) == count and not request.exists()
