"""`unisono fence versions`: the release and the format levels of each host's daemon."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from unisono._base.errors import UsageError
from unisono._base.levels import Levels
from unisono.engine.client.daemon_status import read_status
from unisono.fencing.paths import fenced_endpoint


def read_versions(directory: Path | None) -> dict[str, Any]:
    """Return `fencing.cluster.versions` from the local daemon's status."""
    status = read_status(fenced_endpoint(directory))
    versions: dict[str, Any] | None = status["fencing"].get("cluster", {}).get("versions")
    if versions is None:
        release = status["daemon"]["version"]
        raise UsageError(f"unisono-fenced {release} knows no other hosts: it needs cluster mode")
    return versions


def format_versions(versions: dict[str, Any]) -> Iterator[str]:
    """Yield the versions as lines of text."""
    yield f"Format level in use: {versions['format_level']}"
    for node, release in versions["releases"].items():
        levels = Levels(*versions["nodes"][node])
        yield f"{node}: release {release}, level {levels}"
    yield from versions["mismatches"]
