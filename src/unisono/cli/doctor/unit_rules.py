"""Rules for systemd settings that are unsafe on a host with sbd or DLM.

sbd releases the watchdog when it is stopped, and systemd stops it along with corosync.service. A
setting that turns a failure into a stop or a restart therefore keeps the node from being reset,
while its peers assume that it was. DLM needs a fenced node too: its locks outlive the daemon.
"""

import re
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, TypeAlias

from unisono._base.errors import UnisonoError
from unisono.cli.doctor.report import Cause, Finding

Units: TypeAlias = Mapping[str, Mapping[str, str]]
"""The properties of each unit, by its name without `.service`."""

SYSTEMD_RUN_DIR: Final = Path("/run/systemd/system")
DLM_LOCKSPACES: Final = Path("/sys/kernel/dlm")
"""Exists once the DLM module is loaded. Pacemaker starts dlm_controld without its unit."""
QUERY_SECONDS_MAX: Final = 30
_NAMES: Final = ("corosync", "unisono", "sbd", "dlm")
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


def read_units() -> Units:
    """Return the effective settings of the cluster's units, or nothing if systemd is not running.

    Raises:
        UnisonoError: If systemd does not answer.
    """
    if not SYSTEMD_RUN_DIR.is_dir():
        return {}
    command = ["systemctl", "show", f"--property={_PROPERTIES}"]
    command += [f"{name}.service" for name in _NAMES]
    try:
        output = subprocess.run(
            command, capture_output=True, text=True, timeout=QUERY_SECONDS_MAX, check=True
        ).stdout
    except (OSError, subprocess.SubprocessError) as error:
        detail = getattr(error, "stderr", None) or error
        raise UnisonoError(f"`systemctl show` failed: {str(detail).strip()}") from error
    return {
        name: dict(re.findall(r"(?m)^(\w+)=(.*)$", block))
        for name, block in zip(_NAMES, output.split("\n\n"), strict=False)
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


def _remove(names: str) -> str:
    return (
        f"Remove the setting (`systemctl cat {names}` shows the file), then run `systemctl "
        "daemon-reload`; no restart is needed"
    )


def _is_active(unit: Mapping[str, str]) -> bool:
    return unit.get("ActiveState") in ("active", "activating", "reloading")


def _is_in_use(unit: Mapping[str, str]) -> bool:
    return _is_active(unit) or unit.get("UnitFileState", "").startswith("enabled")
