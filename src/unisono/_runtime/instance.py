"""Instance: where one daemon keeps its state and meets its clients.

Corosync:    corosync exec/main.c (paths), corosync.conf(5) system.state_dir.
Invariants:  the default instance uses the names and paths that Corosync's clients and scripts know,
             the pid file included, so that the two never run side by side unnoticed.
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
"""libqb names of the services, which are also the socket names."""


@dataclass(frozen=True, slots=True)
class Instance:
    """One daemon of this host; `directory` is None for the default instance."""

    directory: Path | None = None
    name: str = "unisonod"
    own_pid_file: Path | None = None
    """In place of the usual one."""

    def prepare(self) -> None:
        """Create the directory, or check it; OSError says what is wrong."""
        if self.directory is not None:
            make_instance_directory(self.directory)

    def state_dir(self, settings: Settings) -> str:
        """Where the ring-id file lives, and the daemon's working directory."""
        return settings.state_dir if self.directory is None else str(self.directory)

    @property
    def pid_file(self) -> Path:
        """The locked pid file."""
        if self.own_pid_file is not None:
            return self.own_pid_file
        if self.directory is not None:
            return self.directory / f"{self.name}.pid"
        return PID_FILES / f"{'corosync' if self.name == 'unisonod' else self.name}.pid"

    def endpoint(self, service: Service) -> Endpoint:
        """Where clients of `service` connect."""
        if service is Service.STREAM:
            if self.directory is None:
                return Endpoint(STREAM_NAME)
            return Endpoint(STREAM_NAME, self.directory / f"{STREAM_NAME}.sock")
        name = SERVICE_NAMES[service]
        if self.directory is None:
            return default_endpoint(name)
        return instance_endpoint(self.directory, name)
