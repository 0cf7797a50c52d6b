"""The base command-line parser for daemons.

The `--help` output, the manual pages and shell completion are all generated from these parsers.
"""

import argparse
import sys
from collections.abc import Mapping
from typing import NoReturn

from unisono._daemon.daemon import (
    STATUS_FAILURE,
    STATUS_FORK,
    STATUS_NO_STATE_DIR,
    STATUS_PID_FILE,
    STATUS_RUNNING,
)


def exit_statuses(name: str, specific: Mapping[int, str]) -> dict[int, str]:
    """Return descriptions of the common exit statuses merged with the daemon's own, sorted."""
    common = {
        0: "the daemon started in the background, or stopped on request",
        STATUS_FAILURE: "invalid arguments or configuration",
        STATUS_FORK: "cannot fork into the background",
        STATUS_NO_STATE_DIR: "the state directory is missing",
        STATUS_PID_FILE: "cannot write the PID file",
        STATUS_RUNNING: f"another {name} is running",
    }
    return dict(sorted({**common, **specific}.items()))


class _HelpFormatter(argparse.RawDescriptionHelpFormatter):
    """A fixed-width help formatter. Querying the terminal costs 8 ms and 0.5 MB per start."""

    def __init__(self, prog: str) -> None:
        super().__init__(prog, width=78)


class DaemonParser(argparse.ArgumentParser):
    """An argument parser whose help ends with a table of the daemon's exit statuses."""

    def __init__(self, name: str, description: str, statuses: Mapping[int, str]) -> None:
        rows = "\n".join(f"  {status:<5}{text}" for status, text in statuses.items())
        super().__init__(
            prog=name,
            description=description,
            epilog=f"exit status:\n{rows}",
            formatter_class=_HelpFormatter,
        )

    def error(self, message: str) -> NoReturn:
        """Print the usage and `message`, and exit with status 1 instead of argparse's 2."""
        self.print_usage(sys.stderr)
        self.exit(STATUS_FAILURE, f"{self.prog}: {message}\n")
