"""`unisono ais status`: the health of the local daemon, which it reports even without a majority."""

import json
import os
from collections.abc import Iterator
from typing import Any, Final

from unisono._base.errors import ClusterTimeout, WireError
from unisono._base.limits import STREAM_FRAME_BYTES_MAX
from unisono._client.discovery import connect_ais, find_instance
from unisono.ais._wire.versions import Levels

TIMEOUT_SECONDS: Final = 5.0


def read_status(instance: str | os.PathLike[str] | None = None) -> dict[str, Any]:
    """Return the status of the local unisono-aisd, as described in docs/reference/status.md.

    Raises:
        ConnectionLost: If the daemon is not running.
        ClusterTimeout: If it does not respond.
        WireError: If its response is invalid, or it is a build that reports no versions.
    """
    with connect_ais(find_instance(instance), status=True) as stream:
        stream.settimeout(TIMEOUT_SECONDS)
        try:
            with stream.makefile("rb") as file:
                status: dict[str, Any] = json.loads(file.read(STREAM_FRAME_BYTES_MAX))
        except TimeoutError:
            text = f"unisono-aisd did not report its status within {TIMEOUT_SECONDS:g} s"
            raise ClusterTimeout(text) from None
        except (OSError, ValueError) as error:
            raise WireError(f"invalid status from unisono-aisd: {error}") from None
    if "versions" not in status.get("ais", ()):
        raise WireError("unisono-aisd is an earlier build without format versions: upgrade it")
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
    yield f"Storage:   {storage['directory'] or 'memory only'}"
    yield f"State ID:  {ais['state_id'] or 'none'}"
    yield (
        f"Release:   {status['daemon']['version']} (client protocol {versions['client_protocol']}, "
        f"group protocol {versions['group_protocol']})"
    )
    yield (
        f"Format:    level {versions['format_level'] or 'unknown'} "
        f"(this daemon supports {Levels(*versions['supported_levels'])})"
    )
    for warning in ais["warnings"]:
        yield f"Warning:   {warning}"
