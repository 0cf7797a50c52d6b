"""The paths of a daemon instance: its state directory and PID file.

The default instance uses the paths that Corosync's clients and scripts expect (see
exec/main.c and system.state_dir in corosync.conf(5)). That includes the PID file, which keeps the
two daemons from running side by side by accident.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from unisono._os.linux.endpoint_server import make_instance_directory

PID_FILES: Final = Path("/run")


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

    def state_dir(self, configured: str) -> str:
        """Return the instance directory, or `configured` for the default instance."""
        return configured if self.directory is None else str(self.directory)

    @property
    def pid_file(self) -> Path:
        """The path of the PID file."""
        if self.pid_file_override is not None:
            return self.pid_file_override
        if self.directory is not None:
            return self.directory / f"{self.name}.pid"
        return PID_FILES / f"{'corosync' if self.name == 'unisonod' else self.name}.pid"
