"""The checks of this host that need no answer from unisonod, and rely on its file instead."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from unisono._base.errors import ConfigError
from unisono._daemon.host import LocalHost, SystemResolver
from unisono._daemon.instance import Instance
from unisono.cli.doctor import process_rules, setup_rules
from unisono.cli.doctor.evidence import Evidence
from unisono.cli.doctor.host_network import inspect_network
from unisono.cli.doctor.network_rules import check_network
from unisono.cli.doctor.report import Cause, Commands, Finding, Report, State
from unisono.cli.doctor.tools import query
from unisono.engine.config.load import LoadedConfig, load
from unisono.engine.node_setup import describe_setup, find_storage_problems

if TYPE_CHECKING:
    from unisono.engine.status import Status


def add_host_checks(report: Report, commands: Commands, config: Path, pid: int) -> Report:
    """Put this host's faults before the findings of `report`. `pid` is the daemon's, or 0."""
    try:
        loaded = _load(config, as_corosync=commands.unit == "corosync")
    except (OSError, ConfigError):
        evidence, causes, mistakes = Evidence({}, commands, 0), [], []
        evidence.notes.append(
            f"the network and disks could not be checked without a valid {config}"
        )
    else:
        evidence = Evidence(_describe(loaded), commands, 0)
        causes = list(_check_host(evidence, loaded))
        mistakes = list(setup_rules.check_warnings(evidence, loaded.warnings))
    causes += process_rules.check_kernel(evidence)
    symptoms = list(report.findings)
    if any(item.cause is Cause.INTERFACE_DOWN for item in causes):
        symptoms = [item for item in symptoms if "local addresses: " not in item.text]
    if pid:
        is_frozen = report.state is State.FROZEN
        found = list(process_rules.check_hang(evidence, pid)) if is_frozen else []
        found += process_rules.check_process(evidence, pid, is_stalling=is_frozen and not found)
        causes = found + causes
        symptoms = [item for item in symptoms if not (found and item.cause is Cause.PAUSED)]
    symptoms = [
        item if item.cause is Cause.UNKNOWN else item._replace(nodes=evidence.local)
        for item in symptoms
    ]
    notes = list(dict.fromkeys([*report.notes, *evidence.notes]))
    return Report(report.state, causes + symptoms + mistakes, notes)


def _load(config: Path, *, as_corosync: bool) -> LoadedConfig:
    host = LocalHost()
    with suppress(OSError, ValueError, KeyError):  # `inspect_network` reports an unusable `ip`
        down = [item for item in query("ip", "address") if "UP" not in item["flags"]]
        entries = [entry for interface in down for entry in interface["addr_info"]]
        host.addresses = [*host.addresses, *(entry["local"] for entry in entries)]
    text, resolver = config.read_bytes(), SystemResolver()
    return load(text, str(config), (), resolver, host, environ=os.environ, as_corosync=as_corosync)


def _describe(loaded: LoadedConfig) -> Status:
    settings = loaded.settings
    return {
        "node_id": settings.node_id,
        "nodes": [node.node_id for node in settings.nodes],
        "names": {str(node.node_id): node.label for node in settings.nodes},
        "setup": describe_setup(settings),
    }


def _check_host(evidence: Evidence, loaded: LoadedConfig) -> Iterator[Finding]:
    yield from check_network(evidence, inspect_network(evidence.status))
    for problem in find_storage_problems(loaded.settings, Instance(evidence.commands.instance)):
        text = f"On this host, {problem}"
        yield Finding(text, setup_rules.STORAGE_REMEDY, Cause.STORAGE, evidence.local)
