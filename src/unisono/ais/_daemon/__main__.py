"""The program `unisono-aisd`, and `python -m unisono.ais._daemon`."""

import sys

from unisono._runtime.program import run_program


def run() -> int:
    """Load and run the daemon; its exit status."""
    return run_program("unisono.ais._daemon.main")


if __name__ == "__main__":
    sys.exit(run())
