"""Entry point of `unisono-fenced` and `python -m unisono.fencing.daemon`."""

import sys

from unisono._daemon.program import run_program


def run() -> int:
    """Import and run the daemon, and return its exit status."""
    return run_program("unisono.fencing.daemon.main")


if __name__ == "__main__":
    sys.exit(run())
