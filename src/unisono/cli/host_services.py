"""The AIS and fencing daemons of this host, so that the tools speak only of what it runs."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

from unisono.ais.paths import ais_status_endpoint
from unisono.fencing.paths import FENCED_STATE_DIR, fenced_endpoint

if TYPE_CHECKING:
    from unisono.cli.doctor.report import Report

AIS: Final = "unisono-aisd"
FENCING: Final = "unisono-fenced"
AIS_CONFIG_FILE: Final = Path("/etc/unisono-aisd.conf")


def find_services(instance: Path | None) -> list[str]:
    """Return the names of the daemons that run here, or have been set up to."""
    signs = {AIS: [ais_status_endpoint(instance).path], FENCING: [fenced_endpoint(instance).path]}
    if instance is None:
        signs[AIS].append(AIS_CONFIG_FILE)
        # An empty directory is left by a start that failed.
        signs[FENCING] += FENCED_STATE_DIR.glob("*")
    return [name for name in signs if any(os.access(x, os.F_OK) for x in signs[name] if x)]


def check_services(instance: Path | None) -> dict[str, Report]:
    """Return the doctor's report on each of those daemons."""
    if not (names := find_services(instance)):
        return {}
    from unisono.cli.doctor import daemons  # slow to import
    from unisono.cli.doctor.report import State

    found = (each for each in (daemons.AIS, daemons.FENCING) if each.name in names)
    reports = {each.name: daemons.check_daemon(each, instance) for each in found}
    return {name: x for name, x in reports.items() if x.state is not State.NOT_CONFIGURED}
