"""Entry point for `unisono-aisd` and `python -m unisono.ais.daemon`."""

import sys

from unisono._daemon.program import run_program


def run() -> int:
    """Import and run the daemon, and return its exit status."""
    return run_program("unisono.ais.daemon.main")


if __name__ == "__main__":
    sys.exit(run())
