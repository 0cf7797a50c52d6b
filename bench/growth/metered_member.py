"""Run `unisono`, and append the CPU milliseconds of each long step of its event loop to a file.

The first argument is that file. A step includes the garbage collections that happen in it.
"""

import asyncio
import sys
import time
from pathlib import Path
from typing import Any, Final

from unisono.cli.main import main

RECORDED_MS_MIN: Final = 5


def meter_steps(path: Path) -> None:
    """Patch asyncio, which has no hook for a whole iteration."""
    loop_class: Any = asyncio.BaseEventLoop
    run_once, output = loop_class._run_once, path.open("a", buffering=1)

    def step(loop: object) -> None:
        started_at = time.thread_time()
        run_once(loop)
        if (ms := (time.thread_time() - started_at) * 1000) > RECORDED_MS_MIN:
            output.write(f"{ms:.1f}\n")

    loop_class._run_once = step


if __name__ == "__main__":
    meter_steps(Path(sys.argv[1]))
    sys.exit(main(sys.argv[2:]))
