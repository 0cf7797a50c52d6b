"""Rules for settings of sbd and Pacemaker that do not fit the ring's effective timers.

Pacemaker's options come from crm_mon, which evaluates them as the scheduler does. The CIB can set
an option several times, and neither a search nor crm_attribute tells which value applies.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final
from xml.etree import ElementTree

from unisono.cli.doctor.report import Cause, Finding
from unisono.cli.doctor.tools import ToolError, attempt, find_tool, run_tool

if TYPE_CHECKING:
    from unisono.engine.status import Status

SBD_FILES: Final = (Path("/etc/default/sbd"), Path("/etc/sysconfig/sbd"))
_PACEMAKER_NOT_RUNNING: Final = 102
_UNIT_SECONDS: Final = {"": 1, "s": 1, "sec": 1, "ms": 1e-3, "m": 60, "min": 60, "h": 3_600}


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
    return int(text.removesuffix(unit)) * _UNIT_SECONDS[unit.strip().lower()]
