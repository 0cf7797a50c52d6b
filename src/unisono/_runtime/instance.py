"""The paths of a daemon instance: state directory, PID file and client sockets.

The default instance uses the names and paths that Corosync's clients and scripts expect (see
exec/main.c and system.state_dir in corosync.conf(5)). That includes the PID file, which keeps the
two daemons from running side by side by accident.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from unisono._base.config.settings import Settings
from unisono._base.ipc_interface import Service
from unisono._linux.qb.endpoint import (
    Endpoint,
    default_endpoint,
    instance_endpoint,
    make_instance_directory,
)

PID_FILES: Final = Path("/run")
STREAM_NAME: Final = "unisono"
SERVICE_NAMES: Final = {
    Service.CMAP: "cmap",
    Service.CFG: "cfg",
    Service.CPG: "cpg",
    Service.QUORUM: "quorum",
    Service.VOTEQUORUM: "votequorum",
}
"""The libqb name of each service, which is also its socket name."""


@dataclass(frozen=True, slots=True)
class Instance:
    """The file locations of one daemon. `directory` is None for the default instance."""

    directory: Path | None = None
    name: str = "unisonod"
    pid_file_override: Path | None = None
    """A path to use instead of the default PID file."""

    def prepare(self) -> None:
        """Create the instance directory, or validate an existing one. Raises OSError on failure."""
        if self.directory is not None:
            make_instance_directory(self.directory)

    def state_dir(self, settings: Settings) -> str:
        """Return the daemon's working directory, which holds the ring ID file."""
        return settings.state_dir if self.directory is None else str(self.directory)

    @property
    def pid_file(self) -> Path:
        """The path of the PID file."""
        if self.pid_file_override is not None:
            return self.pid_file_override
        if self.directory is not None:
            return self.directory / f"{self.name}.pid"
        return PID_FILES / f"{'corosync' if self.name == 'unisonod' else self.name}.pid"

    @property
    def status_endpoint(self) -> Endpoint:
        """The endpoint on which unisonod reports its status at any time."""
        name = f"{STREAM_NAME}-status"
        return Endpoint(name, self.directory and self.directory / "status.sock")

    def endpoint(self, service: Service) -> Endpoint:
        """Return the endpoint that clients of `service` connect to."""
        if service is Service.STREAM:
            if self.directory is None:
                return Endpoint(STREAM_NAME)
            return Endpoint(STREAM_NAME, self.directory / f"{STREAM_NAME}.sock")
        name = SERVICE_NAMES[service]
        if self.directory is None:
            return default_endpoint(name)
        return instance_endpoint(self.directory, name)
