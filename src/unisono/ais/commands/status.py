"""`unisono ais status`: the local daemon's health, which it reports even without a majority."""

import os
from collections.abc import Iterator
from typing import Any

from unisono._base.errors import WireError
from unisono._base.levels import Levels
from unisono.ais.paths import ais_status_endpoint
from unisono.engine.client import daemon_status
from unisono.engine.client.instance import find_instance


def read_status(instance: str | os.PathLike[str] | None = None) -> dict[str, Any]:
    """Return the status of the local unisono-aisd, as described in docs/reference/status.md.

    Raises:
        ConnectionLost: If the daemon is not running.
        ClusterTimeout: If it does not respond.
        WireError: If its response is invalid, or has an unknown format.
    """
    status = daemon_status.read_status(ais_status_endpoint(find_instance(instance)))
    if "versions" not in status.get("ais", ()):
        raise WireError("unisono-aisd's status has an unknown format: it states no version")
    return status


def format_status(status: dict[str, Any]) -> Iterator[str]:
    """Yield the status as lines of text."""
    ais = status["ais"]
    voters, storage, versions = ais["voters"], ais["storage"], ais["versions"]
    yield f"Serving:   {'yes' if ais['serves'] else 'no: ' + ais['reason']}"
    yield f"Clients:   {ais['programs']}"
    yield f"Voters:    {', '.join(voters['present']) or 'none'}" + (
        f" (missing: {', '.join(voters['missing'])})" if voters["missing"] else ""
    )
    if failover := voters.get("failover"):
        yield f"Failover:  {failover}"
    yield f"Storage:   {storage['directory'] or 'memory only'}"
    origin = f" ({ais['origin']})" if ais["origin"] else ""
    yield f"State ID:  {ais['state_id'] or 'none'}{origin}"
    yield (
        f"Release:   {status['daemon']['version']} (client protocol {versions['client_protocol']}, "
        f"group protocol {versions['group_protocol']})"
    )
    yield (
        f"Format:    level {versions['format_level'] or 'unknown'} "
        f"(this daemon supports {Levels(*versions['supported_levels'])})"
    )
    releases = versions.get("releases", {}).items()
    daemons = (f"{node} {release or 'unknown'}" for node, release in releases)
    yield f"Daemons:   {', '.join(daemons) or 'unknown'}"
    for warning in ais["warnings"]:
        yield f"Warning:   {warning}"
