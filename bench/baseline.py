"""An earlier version that a benchmark compares the working tree with."""

import subprocess
from pathlib import Path


def export_baseline(directory: Path, commit: str) -> None:
    """Extract `src` and `bench` of a commit from the git history into `directory`."""
    command = ["git", "archive", commit, "src", "bench"]
    archive = subprocess.check_output(command, cwd=Path(__file__).parents[1])
    directory.mkdir(exist_ok=True)
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
