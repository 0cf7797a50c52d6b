"""Arguments: the parser that every daemon has, with its exit statuses.

Invariants:  `--help`, the manual pages and shell completion are made from these parsers alone.
"""

import argparse
import sys
from collections.abc import Mapping
from typing import NoReturn

from unisono._runtime.daemon import (
    STATUS_BAD,
    STATUS_FORK,
    STATUS_NO_STATE_DIR,
    STATUS_PID_FILE,
    STATUS_RUNNING,
)


def exit_statuses(name: str, own: Mapping[int, str]) -> dict[int, str]:
    """What each exit status of a daemon means: those that all have, and its own."""
    common = {
        0: "the daemon runs in the background, or has ended as requested",
        STATUS_BAD: "wrong arguments, or an invalid configuration",
        STATUS_FORK: "cannot go into the background",
        STATUS_NO_STATE_DIR: "the state directory is missing",
        STATUS_PID_FILE: "cannot write the PID file",
        STATUS_RUNNING: f"another {name} is running",
    }
    return dict(sorted({**common, **own}.items()))


class _HelpFormatter(argparse.RawDescriptionHelpFormatter):
    """As wide as a small terminal: to ask for the width costs 8 ms and 0.5 MB at each start."""

    def __init__(self, prog: str) -> None:
        super().__init__(prog, width=78)


class DaemonParser(argparse.ArgumentParser):
    """Parser of one daemon; `statuses` says what each exit status means."""

    def __init__(self, name: str, description: str, statuses: Mapping[int, str]) -> None:
        rows = "\n".join(f"  {status:<5}{text}" for status, text in statuses.items())
        super().__init__(
            prog=name,
            description=description,
            epilog=f"exit status:\n{rows}",
            formatter_class=_HelpFormatter,
        )

    def error(self, message: str) -> NoReturn:
        """End with the status for wrong arguments."""
        self.print_usage(sys.stderr)
        self.exit(STATUS_BAD, f"{self.prog}: {message}\n")
