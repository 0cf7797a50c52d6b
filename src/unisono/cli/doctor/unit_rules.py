"""Rules for settings of systemd, sbd, Pacemaker and Proxmox VE with which fencing can go wrong.

sbd releases the watchdog when it is stopped, and systemd stops it along with corosync.service. A
setting that turns a failure into a stop or a restart therefore keeps the node from being reset,
while its peers assume that it was. DLM needs a fenced node too: its locks outlive the daemon.

The timeouts of sbd and Pacemaker must also fit the ring's effective timers. Pacemaker's options
come from crm_mon, which evaluates them as the scheduler does. The CIB can set an option several
times, and neither a search nor crm_attribute tells which value applies.
"""

from __future__ import annotations

import re
import shlex
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeAlias
from xml.etree import ElementTree

from unisono._base.errors import UnisonoError
from unisono._base.ids import MS
from unisono._base.text import format_command
from unisono._os.systemd import has_systemd
from unisono._os.text_file import read_text
from unisono.cli.doctor.report import Cause, Finding, ToolError, attempt, find_tool, run_tool
from unisono.engine.config.timers import recommended_timeout_ns

if TYPE_CHECKING:
    from unisono.engine.status import Status

Units: TypeAlias = Mapping[str, Mapping[str, str]]
"""The properties of each unit, by its name without `.service`."""
DLM_LOCKSPACES: Final = Path("/sys/kernel/dlm")
"""Exists once the DLM module is loaded. Pacemaker starts dlm_controld without its unit."""
SBD_FILES: Final = (Path("/etc/default/sbd"), Path("/etc/sysconfig/sbd"))
PROXMOX_FILES: Final = (Path("/run/watchdog-mux.sock"), Path("/run/watchdog-mux.active"))
"""The socket of Proxmox's watchdog, and the marker that exists while it is armed."""
PROXMOX_OUTAGE_SECONDS_MAX: Final = 60 - 10 - 5
"""Its timeout, less the interval between renewals and the pause after one that has failed.

See watchdog-mux.c and LRM.pm in pve-ha-manager.
"""
LEASE_TERM: Final = 13 / 8
"""How many failover timeouts the others wait for a silent node; see engine/totem/leases.py."""
FAILOVER_ADVICE_MS: Final = 3_000
"""The default token timeout, so that a node may pause for as long as in a small cluster."""
QUERY_SECONDS_MAX: Final = 30
_UNIT_NAMES: Final = ("corosync", "unisono", "sbd", "dlm")
_PROPERTIES: Final = (
    "Id,ActiveState,UnitFileState,ExecStart,Restart,RestartForceExitStatus,StopWhenUnneeded,"
    "BoundBy,PropagatesStopTo,LoadState,WantedBy,RequiredBy,UpheldBy"
)
_STARTED_BY: Final = ("WantedBy", "RequiredBy", "BoundBy", "UpheldBy")
_RESTARTS: Final = "restarts the daemon after a failure"
_SAFE_VALUES: Final = {
    "Restart": ("no", _RESTARTS),
    "RestartForceExitStatus": ("", _RESTARTS),
    "StopWhenUnneeded": ("no", "stops the daemon if Pacemaker fails"),
}
"""For each setting of corosync.service: its only safe value, and the effect of any other."""
_HAZARDS: Final = {
    "sbd": "sbd is then stopped and releases the watchdog, so a resource can run on two nodes",
    "DLM": "The node then leaves or rejoins the cluster with locks that nothing controls",
}
_USE_COROSYNC_UNIT: Final = (
    "Run the daemon as corosync.service: install the package unisono-corosync, or the drop-in "
    "that the reference page on the Corosync service describes"
)
_PROXMOX_HAZARD: Final = (
    "the HA watchdog of Proxmox VE may then reset every node on which it is armed (it expires "
    "after 60 s, of which renewals can take 15 s)"
)
_PACEMAKER_NOT_RUNNING: Final = 102
_SUFFIX_SECONDS: Final = {"": 1, "s": 1, "sec": 1, "ms": 1e-3, "m": 60, "min": 60, "h": 3_600}


# -- systemd ---------------------------------------------------------------------------------------


def check_units(units: Units) -> Iterator[Finding]:
    """Report the settings that are unsafe with sbd or DLM, and units that could stop the daemon."""
    if not units:
        return
    has_sbd = uses_sbd(units)
    if not (has_sbd or _is_in_use(units["dlm"]) or DLM_LOCKSPACES.exists()):
        yield from _check_dependents(units["corosync"], units["unisono"])
        return
    user, corosync = "sbd" if has_sbd else "DLM", units["corosync"]
    if corosync["Id"] != "corosync.service":
        text = f"corosync.service is an alias of {corosync['Id']}, which disabling it removes"
        remedy = f"Delete the link /etc/systemd/system/corosync.service. {_USE_COROSYNC_UNIT}"
        yield Finding(text, remedy, Cause.UNSAFE_UNIT)
    elif _is_in_use(units["unisono"]):
        text = (
            f"unisono.service is running or enabled, but {user} depends on corosync.service, and "
            "starting either unit stops the other"
        )
        yield Finding(text, f"Disable unisono.service. {_USE_COROSYNC_UNIT}", Cause.UNSAFE_UNIT)
    for setting, (safe, effect) in _SAFE_VALUES.items():
        if (value := corosync.get(setting, safe)) != safe:
            text = f"{setting}={value} in corosync.service {effect}. {_HAZARDS[user]}"
            yield Finding(text, _remove("corosync"), Cause.UNSAFE_UNIT)
    followers = f"{corosync.get('BoundBy', '')} {corosync.get('PropagatesStopTo', '')}".split()
    if has_sbd and "sbd.service" in followers:
        text = (
            "BindsTo=, StopPropagatedFrom= or PropagatesStopTo= makes sbd.service follow a failure "
            f"of corosync.service. {_HAZARDS['sbd']}"
        )
        yield Finding(text, _remove("sbd corosync"), Cause.UNSAFE_UNIT)


def _check_dependents(corosync: Mapping[str, str], unisono: Mapping[str, str]) -> Iterator[Finding]:
    """Report the units that would start corosync.service, which stops unisono.service."""
    names = sorted({name for key in _STARTED_BY for name in corosync.get(key, "").split()})
    can_start = corosync.get("LoadState") not in ("masked", "not-found")
    if names and can_start and corosync["Id"] == "corosync.service" and _is_in_use(unisono):
        yield Finding(
            f"corosync.service is wanted by {', '.join(names)}. Starting such a unit stops "
            "unisono.service, and runs corosync.service in its place",
            f"Disable unisono.service. {_USE_COROSYNC_UNIT}. If nothing needs corosync.service, "
            "run `systemctl mask corosync` instead",
            Cause.UNSAFE_UNIT,
        )


def read_units() -> Units:
    """Return the effective settings of the cluster's units, or nothing if systemd is not running.

    Raises:
        UnisonoError: If systemd does not answer.
    """
    if not has_systemd():
        return {}
    command = ["systemctl", "show", f"--property={_PROPERTIES}"]
    command += [f"{name}.service" for name in _UNIT_NAMES]
    try:
        output = subprocess.run(
            command, capture_output=True, text=True, timeout=QUERY_SECONDS_MAX, check=True
        ).stdout
    except (OSError, subprocess.SubprocessError) as error:
        detail = getattr(error, "stderr", None) or error
        raise UnisonoError(f"`systemctl show` failed: {str(detail).strip()}") from error
    return {
        name: dict(re.findall(r"(?m)^(\w+)=(.*)$", block))
        for name, block in zip(_UNIT_NAMES, output.split("\n\n"), strict=False)
    }


def ring_unit(units: Units) -> str:
    """Return the name of the unit that runs unisonod on this host."""
    if _is_active(units.get("unisono", {})):
        return "unisono"
    program = re.search(r"path=(\S+)", units.get("corosync", {}).get("ExecStart", ""))
    is_ours = program is not None and Path(program[1]).resolve().name.startswith("unisono")
    return "corosync" if is_ours else "unisono"


def uses_sbd(units: Units) -> bool:
    """Return True if sbd is running or enabled."""
    return _is_in_use(units.get("sbd", {}))


def _remove(names: str) -> str:
    command = format_command("systemctl cat", *names.split())
    return (
        f"Remove the setting (`{command}` shows the file), then run `systemctl "
        "daemon-reload`; no restart is needed"
    )


def _is_active(unit: Mapping[str, str]) -> bool:
    return unit.get("ActiveState") in ("active", "activating", "reloading")


def _is_in_use(unit: Mapping[str, str]) -> bool:
    return _is_active(unit) or unit.get("UnitFileState", "").startswith("enabled")


# -- sbd, Pacemaker and Proxmox VE -----------------------------------------------------------------


def check_managers(status: Status, notes: list[str], *, has_sbd: bool) -> Iterator[Finding]:
    """Report timeouts and policies with which fencing can fail. `has_sbd` says if sbd is in use."""
    detection = status.get("failure_detection_ms", 0) / 1_000
    needed = 0.0
    if any(path.exists() for path in PROXMOX_FILES):
        yield from _check_outage(status, PROXMOX_OUTAGE_SECONDS_MAX, _PROXMOX_HAZARD)
    with attempt("the timeouts of sbd", notes):
        sbd = _read_sbd_settings()
        yield from _check_start_delay(sbd, detection)
        if has_sbd:
            yield from _check_watchdog(sbd, status)
            needed = detection + _fencing_seconds(sbd)
            yield from _check_sbd_outage(sbd, status, notes)
    with attempt("the options of Pacemaker", notes):
        if options := read_cluster_options():
            yield from _check_pacemaker(options, needed, notes)


def read_cluster_options() -> Mapping[str, str]:
    """Return Pacemaker's effective options, or nothing if it is not running."""
    if find_tool("crm_mon") is None:
        return {}
    try:
        output = run_tool("crm_mon", "--one-shot", "--output-as=xml")
    except ToolError as error:
        if error.status == _PACEMAKER_NOT_RUNNING:
            return {}
        raise
    return ElementTree.fromstring(output).findall("summary/cluster_options")[0].attrib


def _read_sbd_settings() -> dict[str, str]:
    text = next((read_text(path) for path in SBD_FILES if path.exists()), "")
    pairs = (word.partition("=") for word in shlex.split(text, comments=True))
    return {name: value for name, _, value in pairs if value}


def _check_start_delay(sbd: Mapping[str, str], detection: float) -> Iterator[Finding]:
    value = sbd.get("SBD_DELAY_START", "no")
    if value.lower() in ("no", "n", "false", "off", "0"):
        return
    fencing = _fencing_seconds(sbd)
    if value.lower() in ("yes", "y", "true", "on", "1"):  # sbd then waits as long as fencing takes
        is_short = fencing < detection
    else:
        is_short = _seconds(value) < int(detection + fencing)
    if is_short:
        yield Finding(
            f"SBD_DELAY_START={value} lets a node return before it counts as fenced: the token and "
            f"consensus timeouts add up to {detection:g} s, and fencing takes {fencing:g} s",
            f"Set it to more than {detection + fencing:g} s on all nodes, and TimeoutStartSec of "
            "sbd.service higher still",
            Cause.UNSAFE_FENCING,
        )


def _check_watchdog(sbd: Mapping[str, str], status: Status) -> Iterator[Finding]:
    sync = status["setup"]["device_sync_timeout_ms"] / 1_000 if "setup" in status else 0
    if "SBD_DEVICE" not in sbd and (watchdog := _watchdog_seconds(sbd)) <= sync:
        yield Finding(
            f"SBD_WATCHDOG_TIMEOUT is {watchdog:g} s, but a node may wait {sync:g} s for the "
            "quorum device before it learns that it has lost quorum",
            "Raise it above quorum.device.sync_timeout, and stonith-watchdog-timeout with it",
            Cause.UNSAFE_FENCING,
        )


def _check_sbd_outage(
    sbd: Mapping[str, str], status: Status, notes: list[str]
) -> Iterator[Finding]:
    """Compare the outage with sbd's watchdog, on which fencing relies if there is no disk."""
    if "SBD_DEVICE" in sbd:
        seconds = _read_disk_timeout(sbd, "watchdog")
        for finding in _check_outage(
            status, seconds, "sbd fences through its disk, so this is safe"
        ):
            notes.append(f"{finding.text}. To shorten the outage: {finding.remedy}")
        return
    hazard = "a node that is cut off may reset itself only after the others have taken over"
    for finding in _check_outage(status, _watchdog_seconds(sbd), hazard):
        remedy = "Or raise SBD_WATCHDOG_TIMEOUT, and stonith-watchdog-timeout with it"
        yield finding._replace(remedy=f"{finding.remedy}. {remedy}")


def worst_outage_seconds(status: Status) -> float:
    """Return how long the timers let the ring stand still after one node has gone silent."""
    if failover_ms := status["failover_timeout_ms"]:
        return failover_ms * LEASE_TERM / 1_000
    # The new ring then waits for the quorum device, which may have failed along with the node.
    return (status["failure_detection_ms"] + status["setup"]["device_sync_timeout_ms"]) / 1_000


def _check_outage(status: Status, seconds_max: float, hazard: str) -> Iterator[Finding]:
    if "setup" not in status or (outage := worst_outage_seconds(status)) < seconds_max:
        return
    # A third of the limit is also below the token timeout, as the setting must be.
    timeout_ms = min(FAILOVER_ADVICE_MS, int(1_000 * seconds_max / 3))
    timeout_ms = max(timeout_ms, recommended_timeout_ns(len(status["nodes"])) // MS)
    timers = "totem.token_coefficient, totem.token or totem.consensus"
    if status["setup"]["device_sync_timeout_ms"]:
        obstacle, timers = "with a quorum device", f"quorum.device.sync_timeout, {timers}"
    elif "peers" not in status["daemon"]["transport"]:
        obstacle = "on udp and udpu"
    elif any(item["software"] == "corosync" for item in status["releases"]):
        obstacle = "while a member runs Corosync"
    else:
        obstacle = ""
    setting = f"`failover_timeout: {timeout_ms}`"
    yield Finding(
        f"One failed node can stop the cluster for {outage:.1f} s, but the watchdog allows "
        f"{seconds_max:g} s: {hazard}",
        f"Lower {timers} on all nodes, and reload; {setting} has no effect {obstacle}"
        if obstacle
        else f"Set {setting} in the totem section on all nodes, and reload",
        Cause.UNSAFE_FENCING,
    )


def _check_pacemaker(
    options: Mapping[str, str], sbd_seconds: float, notes: list[str]
) -> Iterator[Finding]:
    if options["stonith-enabled"] == "true":
        if sbd_seconds and (timeout := int(options["stonith-timeout-ms"]) / 1_000) < sbd_seconds:
            yield Finding(
                f"Pacemaker's effective stonith-timeout is {timeout:g} s, but detecting a failure "
                f"and fencing with sbd take {sbd_seconds:g} s",
                "Raise it in every property set that has it",
                Cause.UNSAFE_FENCING,
            )
    elif options["no-quorum-policy"] == "ignore":
        yield Finding(
            "Pacemaker neither fences nor needs quorum, so each partition runs every resource",
            "Set stonith-enabled=true, or no-quorum-policy=stop, in every property set that has it",
            Cause.UNSAFE_FENCING,
        )
    else:
        notes.append("Pacemaker's fencing is disabled, so a resource can run on two nodes")


def _fencing_seconds(sbd: Mapping[str, str]) -> float:
    """Return the disk's msgwait or, without a disk, the customary two watchdog timeouts."""
    if "SBD_DEVICE" not in sbd:
        return 2 * _watchdog_seconds(sbd)
    return _read_disk_timeout(sbd, "msgwait")


def _read_disk_timeout(sbd: Mapping[str, str], name: str) -> int:
    header = run_tool("sbd", "-d", sbd["SBD_DEVICE"].split(";")[0].strip(), "dump")
    return int(re.findall(rf"\({name}\)\s*:\s*(\d+)", header)[0])


def _watchdog_seconds(sbd: Mapping[str, str]) -> float:
    return _seconds(sbd.get("SBD_WATCHDOG_TIMEOUT", "5"))


def _seconds(text: str) -> float:
    unit = text.lstrip("0123456789")
    return int(text.removesuffix(unit)) * _SUFFIX_SECONDS[unit.strip().lower()]
