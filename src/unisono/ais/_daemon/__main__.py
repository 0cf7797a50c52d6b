"""Entry point for `unisono-aisd` and `python -m unisono.ais._daemon`."""

import sys

from unisono._runtime.program import run_program


def run() -> int:
    """Import and run the daemon, and return its exit status."""
    return run_program("unisono.ais._daemon.main")


if __name__ == "__main__":
    sys.exit(run())
