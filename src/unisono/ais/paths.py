"""Where unisono-aisd listens."""

from pathlib import Path
from typing import Final

from unisono._os.linux.endpoint import Endpoint

AIS_RUN_DIR: Final = Path("/run/unisono-aisd")
"""The runtime directory of the system-wide unisono-aisd."""
AIS_STATUS_SOCKET: Final = "ais-status.sock"
"""The name of the socket, next to the client socket, on which unisono-aisd serves its status."""


def ais_endpoint(directory: Path | None) -> Endpoint:
    """Return the endpoint on which unisono-aisd accepts clients."""
    directory = directory or AIS_RUN_DIR
    return Endpoint("unisono-aisd", directory / "ais.sock", has_account=directory == AIS_RUN_DIR)


def ais_status_endpoint(directory: Path | None) -> Endpoint:
    """Return the endpoint on which unisono-aisd serves its status."""
    return ais_endpoint(directory)._replace(path=(directory or AIS_RUN_DIR) / AIS_STATUS_SOCKET)
