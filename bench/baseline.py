"""The earlier version that the benchmarks compare the working tree with."""

import subprocess
from pathlib import Path
from typing import Final

BASELINE: Final = "a125ea7c"


def export_baseline(directory: Path, commit: str = BASELINE) -> None:
    """Extract `src` and `bench` of a commit from the git history into `directory`."""
    command = ["git", "archive", commit, "src", "bench"]
    archive = subprocess.check_output(command, cwd=Path(__file__).parents[1])
    directory.mkdir(exist_ok=True)
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
