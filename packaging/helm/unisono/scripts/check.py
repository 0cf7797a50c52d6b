"""Refuse an upgrade or a rollback that would cost the majority, or strand a member.

Usage: check.py RELEASE REPLICAS PER_NODE TEMPLATE, where PER_NODE is the most members that a node
may have, and TEMPLATE is the digest of their pod template.
"""

import re
import sys
import time
from collections.abc import Mapping, Set
from typing import Any, Final, Literal, TypeAlias

from common import call_api, read_metrics

ADVICE: Final = (
    "Helm's --no-hooks skips this check. If this was a rollback, Helm refuses upgrades until you "
    "roll back to the last revision that `helm history` shows as deployed."
)
ROOM_SECONDS: Final = 120
"""Enough for an autoscaler to add a node, and within Helm's default timeout."""
State: TypeAlias = Literal["ready", "starting", "down"]
"""A pod is "starting" from the moment it has a node until its start-up probe has got it a vote."""


def explain_shrink(release: str, wanted: int, pods: Mapping[int, State], voters: Set[int]) -> str:
    """Return why the pods from ordinal `wanted` onwards must stay, or "" if they may go."""
    if not voters and any(each >= wanted for each in pods):
        return "no member with a majority answers, so the voters are unknown"
    if surplus := sorted((each for each in voters if each >= wanted), reverse=True):
        command = f"kubectl exec service/{release} -- unisono admin remove-member"
        steps = "".join(f"\n  {command} {release}-{each}.{release}:7000" for each in surplus)
        return f"it would stop members that still vote. Remove them first:{steps}"
    if starting := [each for each, state in pods.items() if each >= wanted and state == "starting"]:
        return f"{release}-{starting[0]} is about to get a vote. Wait for that, and then remove it"
    return ""


def explain_restart(release: str, wanted: int, pods: Mapping[int, State]) -> str:
    """Return why a rolling restart would cost the majority, or "" if it would not.

    A StatefulSet restarts its pods from the highest ordinal down. It waits for those that it has
    passed, but not for those that it has yet to reach.
    """
    first = max((each for each in range(wanted) if pods.get(each) == "ready"), default=0)
    down = [f"{release}-{each}" for each in range(first) if pods.get(each) != "ready"]
    if down and wanted - len(down) - 1 <= wanted // 2:
        return f"it may restart {release}-{first} while these are not ready: {', '.join(down)}"
    return ""


def explain_crowding(release: str, wanted: int, per_node: int, nodes: Mapping[int, str]) -> str:
    """Return why a member could not return to its node after a restart, or "" if all could.

    A smaller cluster, or another `spread`, can lower the limit below what a node already has.
    """
    for node in sorted({*nodes.values()}):
        names = [f"{release}-{each}" for each in range(wanted) if nodes.get(each) == node]
        if len(names) > per_node:
            return (
                f"only {per_node} of {', '.join(names)} could return to {node}. "
                "Move members to other nodes first, or set spread=ScheduleAnyway"
            )
    return ""


def explain_waiting(release: str, unplaced: Set[int]) -> str:
    """Return why a restarting member could lose its place on its node, or "" if none could.

    The scheduler's limit counts pods, not volumes. A member that has neither a node nor a volume
    therefore takes the first place that a restart frees, and keeps it.
    """
    claims = list_component("persistentvolumeclaims", release, "member")
    bound = {read_ordinal(each) for each in claims if each["spec"].get("volumeName")}
    if waiting := unplaced - bound:
        return (
            f"{release}-{min(waiting)} has no volume, and would take the node of a member that "
            "restarts. Add a node for it first, or set spread=ScheduleAnyway"
        )
    return ""


def explain_growth(release: str, count: int) -> str:
    """Return why `count` more members would not all get a node, or "" if they would.

    Only the scheduler knows, so this has it place pods with the members' requirements.
    """
    scale = f"replicasets/{release}-check/scale"
    deadline = time.monotonic() + ROOM_SECONDS
    call_api(scale, {"spec": {"replicas": count}})
    try:
        while True:
            pods = list_component("pods", release, "placeholder")
            live = (each for each in pods if "deletionTimestamp" not in each["metadata"])
            if (placed := sum("nodeName" in each["spec"] for each in live)) >= count:
                return ""
            if time.monotonic() >= deadline:
                return (
                    f"there is room for only {placed} of {count} more members. One that waits "
                    "would take the node of a member that restarts. Add nodes first, or set "
                    "spread=ScheduleAnyway"
                )
            time.sleep(1)
    finally:
        call_api(scale, {"spec": {"replicas": 0}})


def list_component(resource: str, release: str, component: str) -> list[dict[str, Any]]:
    """Return the pods or claims of a component in the API's format."""
    selector = f"app.kubernetes.io/instance={release},app.kubernetes.io/component={component}"
    return call_api(f"{resource}?labelSelector={selector}")["items"]


def read_ordinal(resource: Mapping[str, Any]) -> int:
    """Return the number of the member to which a pod or a claim belongs."""
    return int(resource["metadata"]["name"].rpartition("-")[2])


def read_state(pod: Mapping[str, Any]) -> State:
    """Return the state of a pod in the API's format."""
    statuses = pod["status"].get("containerStatuses") or ()  # a sidecar may come first
    container = next((each for each in statuses if each["name"] == "member"), {})
    if "deletionTimestamp" in pod["metadata"] or "nodeName" not in pod["spec"]:
        return "down"
    state = container.get("state", {})
    # A container that is being created may get its vote between this check and the change.
    is_due = not state or state.get("waiting", {}).get("reason") == "ContainerCreating"
    if not (is_due or "running" in state):
        return "down"
    if not container.get("started"):
        return "starting"
    # On a dead node, nothing updates the container's status. Only the pod's condition changes.
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", ())}
    return "ready" if container["ready"] and conditions.get("Ready") != "False" else "down"


def read_voters(release: str, pods: Mapping[int, State]) -> dict[int, bool]:
    """Return the ordinals that members with a majority know as voters, and if each is present."""
    voters: dict[int, bool] = {}
    for ordinal in pods:
        if (metrics := read_metrics(f"{release}-{ordinal}.{release}")).get("ready"):
            for name, value in metrics.items():
                if match := re.match(rf'voter_present{{member="{release}-(\d+)\.', name):
                    voters[int(match[1])] = voters.get(int(match[1]), True) and bool(value)
    return voters


def read_annotations(release: str) -> dict[str, str]:
    """Return the StatefulSet's annotations, or none before the installation."""
    found = call_api(f"statefulsets?fieldSelector=metadata.name={release}")
    return next((each["metadata"].get("annotations", {}) for each in found["items"]), {})


def main(release: str, wanted: int, per_node: int = 1, template: str = "") -> None:
    """Exit with the reason if the change is unsafe."""
    installed = read_annotations(release)
    # The template lists the peers, so with the same one, no pod is added, stopped or restarted.
    if installed.get("unisono/template") == template:
        return
    found = {read_ordinal(pod): pod for pod in list_component("pods", release, "member")}
    pods = {ordinal: read_state(pod) for ordinal, pod in found.items()}
    nodes = {each: node for each, pod in found.items() if (node := pod["spec"].get("nodeName"))}
    voters = read_voters(release, pods)
    # The members notice a dead node at once, whereas Kubernetes takes about a minute.
    pods |= {each: "down" for each in pods if not voters.get(each, True)}
    problem = (
        explain_crowding(release, wanted, per_node, nodes)
        or explain_shrink(release, wanted, pods, voters.keys())
        or explain_restart(release, wanted, pods)
    )
    if not problem and per_node < wanted and (unplaced := {*range(wanted)} - nodes.keys()):
        if wanted > int(installed.get("unisono/replicas", wanted)):
            problem = explain_growth(release, len(unplaced))
        elif voters:  # a cluster that does not run may need this very change
            problem = explain_waiting(release, unplaced)
    if problem:
        sys.exit(f"Refusing this change, because {problem}\n{ADVICE}")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), sys.argv[4])
