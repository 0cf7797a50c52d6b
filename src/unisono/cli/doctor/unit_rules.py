"""Rules for settings of systemd, sbd and Pacemaker with which fencing can fail.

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
from unisono._os.systemd import has_systemd
from unisono.cli.doctor.report import Cause, Finding, ToolError, attempt, find_tool, run_tool

if TYPE_CHECKING:
    from unisono.engine.status import Status

Units: TypeAlias = Mapping[str, Mapping[str, str]]
"""The properties of each unit, by its name without `.service`."""
DLM_LOCKSPACES: Final = Path("/sys/kernel/dlm")
"""Exists once the DLM module is loaded. Pacemaker starts dlm_controld without its unit."""
SBD_FILES: Final = (Path("/etc/default/sbd"), Path("/etc/sysconfig/sbd"))
QUERY_SECONDS_MAX: Final = 30
_UNIT_NAMES: Final = ("corosync", "unisono", "sbd", "dlm")
_PROPERTIES: Final = (
    "Id,ActiveState,UnitFileState,ExecStart,Restart,RestartForceExitStatus,StopWhenUnneeded,"
    "BoundBy,PropagatesStopTo"
)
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
_PACEMAKER_NOT_RUNNING: Final = 102
_SUFFIX_SECONDS: Final = {"": 1, "s": 1, "sec": 1, "ms": 1e-3, "m": 60, "min": 60, "h": 3_600}


# -- systemd ---------------------------------------------------------------------------------------


def check_units(units: Units) -> Iterator[Finding]:
    """Report the settings that are unsafe with sbd or DLM, if either is in use."""
    has_sbd = uses_sbd(units)
    if not units or not (has_sbd or _is_in_use(units["dlm"]) or DLM_LOCKSPACES.exists()):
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
    return (
        f"Remove the setting (`systemctl cat {names}` shows the file), then run `systemctl "
        "daemon-reload`; no restart is needed"
    )


def _is_active(unit: Mapping[str, str]) -> bool:
    return unit.get("ActiveState") in ("active", "activating", "reloading")


def _is_in_use(unit: Mapping[str, str]) -> bool:
    return _is_active(unit) or unit.get("UnitFileState", "").startswith("enabled")


# -- sbd and Pacemaker -----------------------------------------------------------------------------


def check_managers(status: Status, notes: list[str], *, has_sbd: bool) -> Iterator[Finding]:
    """Report timeouts and policies with which fencing can fail. `has_sbd` says if sbd is in use."""
    detection = status.get("failure_detection_ms", 0) / 1_000
    needed = 0.0
    with attempt("the timeouts of sbd", notes):
        sbd = _read_sbd_settings()
        yield from _check_start_delay(sbd, detection)
        if has_sbd:
            yield from _check_watchdog(sbd, status)
            needed = detection + _fencing_seconds(sbd)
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
    text = next((path.read_text() for path in SBD_FILES if path.exists()), "")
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
    header = run_tool("sbd", "-d", sbd["SBD_DEVICE"].split(";")[0].strip(), "dump")
    return int(re.findall(r"\(msgwait\)\s*:\s*(\d+)", header)[0])


def _watchdog_seconds(sbd: Mapping[str, str]) -> float:
    return _seconds(sbd.get("SBD_WATCHDOG_TIMEOUT", "5"))


def _seconds(text: str) -> float:
    unit = text.lstrip("0123456789")
    return int(text.removesuffix(unit)) * _SUFFIX_SECONDS[unit.strip().lower()]
