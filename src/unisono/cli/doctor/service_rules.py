"""Rules that explain why unisono-aisd or unisono-fenced cannot serve, based on its status."""

from collections.abc import Iterator
from typing import Any, Final

from msgspec import convert

from unisono._base.conditions import Code
from unisono._base.text import format_command
from unisono.cli.doctor.report import Commands, Finding, Report, report_running
from unisono.cli.doctor.store_rules import check_split
from unisono.replication.status import StoreCondition, read_texts

_WITHOUT_DATA: Final = frozenset(
    {Code.PEER_WITHOUT_DATA, Code.DATA_MISSING, Code.SOME_DATA_MISSING, Code.MEMORY_LOST}
)
_RING_FAULTS: Final = frozenset(
    {Code.AWAITING_RING, Code.RING_LOST, Code.DAEMON_LOST, Code.WRITES_STALLED, Code.NO_QUORUM}
)
_RECOVER_HOSTS: Final = (
    "Start unisono-fenced on those hosts, or power them off and run `unisono fence confirm HOST`"
)
_COMPARE_VERSIONS: Final = "`unisono fence versions` shows the release on each host"
_LIST_UNFENCEABLE: Final = "`unisono fence check` in a VM names them and their hosts' problems"

_GUARD_HOSTS: Final = (
    "Check `unisono fence hook status` on each host. If one cannot have the hook, set "
    "cluster.confirmation_seconds to the least time from its power-on to the start of a VM"
)
_REPAIR_SOURCE: Final = (
    "Correct that, or the VMs of a host that dies may wait for `unisono fence confirm`. To rely on "
    'other sources than Pacemaker, set cluster.pacemaker = "no"'
)
_NO_SOURCE: Final = (
    "the VMs of a host that dies cannot be fenced until you run `unisono fence confirm`; Pacemaker "
    "on the hosts or /etc/cluster/fence-agents avoids that"
)


def examine_ais(status: dict[str, Any], commands: Commands) -> Report:
    """Return the condition of unisono-aisd."""
    ais = status["ais"]
    if "conditions" in ais:
        conditions = convert(ais["conditions"], dict[str, tuple[StoreCondition, ...]])
        reasons, warnings = conditions["reasons"], conditions["warnings"]
    else:
        reasons, warnings = read_texts(ais.get("reason", "")), read_texts(*ais["warnings"])
    problems = [*check_split("AIS", warnings), *_check_ais_cluster(ais, commands)]
    if ais["serves"]:
        return report_running([], problems, [] if problems else ais["warnings"])
    text = f"unisono-aisd cannot serve requests: {ais['reason']}"
    remedy = _ais_remedy({each.code for each in reasons}, commands)
    code = reasons[0].code if reasons else Code.OTHER
    return report_running([Finding(text, remedy, code=code)], problems)


def _ais_remedy(codes: set[str], commands: Commands) -> str:
    if Code.AWAITING_FENCING in codes:
        pair = Commands("`unisono admin pair`", "unisono-pair", commands.instance)
        return (
            "Bring the other node back, or fence it; if it has been fenced, check "
            f"{pair.log}, or run `unisono fence confirm HOST`"
        )
    if codes & _WITHOUT_DATA:
        return "Bring back the missing state directory, or force a new cluster if it is lost"
    if codes & _RING_FAULTS:
        return "Fix the ring first: run `unisono doctor` on each node"
    if Code.WRONG_STATE in codes:
        return (
            "Bring back the state directories or restore a backup; to accept the current state, "
            "set ais.state_id to the ID that `unisono ais status` shows"
        )
    return (
        "Run `unisono ais status` on each node and start the daemons that are missing; if all are "
        f"running, compare their keys and check {commands.log}"
    )


def _check_ais_cluster(ais: dict[str, Any], commands: Commands) -> Iterator[Finding]:
    if error := ais["storage"]["error"]:
        yield Finding(
            f"The AIS state cannot be written: {error}",
            f"Check the free space and permissions of {ais['storage']['directory']}, then "
            f"{commands.restart}",
        )
    for mismatch in ais["versions"]["mismatches"]:
        yield Finding(
            f"The AIS daemons are incompatible: {mismatch}",
            "Upgrade the older daemons; `unisono ais status` shows the versions",
        )
    # A daemon that is not serving cannot tell which others are running, or its reason names them.
    if ais["serves"] and (missing := ais["voters"]["missing"]):
        yield Finding(
            f"The AIS daemons of these nodes are missing: {', '.join(missing)}",
            "Run `unisono doctor` on those nodes",
        )


def examine_fencing(status: dict[str, Any], commands: Commands) -> Report:
    """Return the condition of unisono-fenced."""
    fencing = status["fencing"]
    blockers = list(_check_host(fencing, commands))
    problems = list(_check_missing_interfaces(fencing))
    cluster = fencing.get("cluster")
    migrated = (cluster or {}).get("migrated", ())
    problems += map(_describe_migration, migrated)
    reasons = fencing.get("unfenceable_vms", {})
    problems += _describe_refusals({vm: why for vm, why in reasons.items() if vm not in migrated})
    if (count := fencing.get("unfenceable", 0)) > max(len(migrated), len(reasons)):
        problems.append(Finding(f"{count} VM(s) cannot be fenced", _LIST_UNFENCEABLE))
    for conflict in fencing.get("name_conflicts", ()):
        text, _, remedy = conflict.rpartition(": ")
        problems.append(Finding(text, remedy[:1].upper() + remedy[1:]))
    if cluster is None:
        return report_running(blockers, problems)
    blockers += _check_cluster(cluster)
    problems += (
        Finding(f"The fencing daemons are incompatible: {mismatch}", _COMPARE_VERSIONS)
        for mismatch in cluster.get("versions", {}).get("mismatches", ())
    )
    problems += _check_authentication(cluster)
    if error := cluster.get("storage_error"):
        text = f"unisono-fenced cannot store the VMs' owners: {error}"
        problems.append(Finding(text, "Check the free space and permissions of its state_dir"))
    if cluster["answers"]:
        problems += _check_other_hosts(cluster)
    warnings = cluster.get("source_warnings", ())
    problems += (Finding(text, _REPAIR_SOURCE) for text in warnings)
    notes = [] if warnings or any(cluster.get("sources", {}).values()) else [_NO_SOURCE]
    hook, install = cluster["hook"], "unisono fence hook install"
    install += f" {format_command('--instance', commands.instance)}" if commands.instance else ""
    if (count := cluster.get("hosts_unguarded")) and not cluster["confirmation_seconds"]:
        text = (
            f"{count} host(s) have no active libvirt hook: if one dies, no VM can be fenced until "
            "you run `unisono fence confirm`"
        )
        problems.append(Finding(text, _GUARD_HOSTS))
    if hook["is_installed"] and hook["problem"]:
        text = f"The libvirt hook is installed but not active: {hook['problem']}"
        problems.append(Finding(text, f"Run `{install}` again"))
    return report_running(blockers, problems, notes)


def _describe_refusals(reasons: dict[str, str]) -> Iterator[Finding]:
    names: dict[str, list[str]] = {}
    for name, reason in reasons.items():
        names.setdefault(reason, []).append(name)
    for reason, each in names.items():
        yield Finding(f"{', '.join(each)} cannot be fenced", f"The reason: {reason}")


def _describe_migration(name: str) -> Finding:
    confirm = format_command("unisono fence confirm --vm", name)
    return Finding(
        f"{name} cannot be fenced: it has migrated, and no host has reported it running since",
        f"Migrate it back, or run `{confirm}` if it is off",
    )


def _check_cluster(cluster: dict[str, Any]) -> Iterator[Finding]:
    if not cluster["answers"]:  # then its view of the other hosts is stale
        reason = cluster["reason"] or "it receives no messages from the cluster"
        yield Finding(
            f"unisono-fenced does not answer requests: {reason}",
            "Make sure that the ring has quorum and that unisono-fenced is running on every host: "
            "run `unisono doctor` on each",
        )
    elif count := cluster["hosts_unaccounted"]:
        yield Finding(
            f"No VM can be confirmed as off, because it could be on {count} absent host(s)",
            _RECOVER_HOSTS,
        )


def _check_authentication(cluster: dict[str, Any]) -> Iterator[Finding]:
    if warning := cluster.get("unauthenticated"):
        yield Finding(
            f"Authentication between the hosts failed: {warning}",
            "Compare `sha256sum` of the hosts' cluster.key_file (by default the ring's authkey), "
            "and restart the daemon whose key you replace",
        )
    if warning := cluster.get("guest_keys"):
        yield Finding(
            f"Fencing would not survive the loss of a host, because {warning}",
            "Compare `sha256sum` of the key files on the hosts and in the VMs; a host that needs a "
            "key of its own can accept the other's as second_key_file",
        )
    if cluster.get("trusts_fence_virtd"):
        yield Finding(
            "Any user of the cluster daemon can fence VMs, because fence_virtd cannot authenticate",
            "Once no host runs fence_virtd, remove cluster.fence_virtd_group from fence_virt.conf",
        )


def _check_other_hosts(cluster: dict[str, Any]) -> Iterator[Finding]:
    if count := cluster["hosts_without_daemon"]:
        yield Finding(
            f"unisono-fenced is not running on {count} host(s) of the ring, or is incompatible",
            "Run `unisono doctor` on the other hosts",
        )
    if (count := cluster["hosts_lost"]) and not cluster["hosts_unaccounted"]:
        yield Finding(f"The VMs on {count} absent host(s) cannot be fenced", _RECOVER_HOSTS)


def _check_missing_interfaces(fencing: dict[str, Any]) -> Iterator[Finding]:
    for listener, interface in fencing["listeners_on_all_interfaces"].items():
        yield Finding(
            f"The listener {listener} of unisono-fenced uses all interfaces, because {interface} "
            "does not exist",
            "Create the interface, or name the one that leads to the VMs in fence_virt.conf",
        )


def _check_host(fencing: dict[str, Any], commands: Commands) -> Iterator[Finding]:
    for location, is_connected in fencing["hypervisors"].items():
        if not is_connected:
            yield Finding(
                f"unisono-fenced cannot reach the hypervisor at {location}",
                f"Check that libvirtd or QEMU is running and responsive; {commands.log} shows the "
                "error",
            )
    for listener, interface in fencing["listeners_waiting"].items():
        yield Finding(
            f"The listener {listener} of unisono-fenced is waiting for "
            f"{f'interface {interface}' if interface else 'a network interface'} to come up",
            "Bring the interface up (see `ip link`), or correct the listener in fence_virt.conf",
        )
