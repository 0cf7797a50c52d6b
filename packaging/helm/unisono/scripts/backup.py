"""Write a backup to the current directory, and keep only the newest ones: backup.py URL KEEP."""

import os
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

from common import temporary_credentials


def run(*arguments: str | Path) -> None:
    """Run a command of Unisono, and exit if it fails."""
    if status := subprocess.call(["unisono", *arguments]):
        sys.exit(status)


def main(url: str, keep: int) -> None:
    """Point `latest` at a new backup. Nothing is deleted unless that has been verified."""
    new = Path("unverified")
    new.unlink(missing_ok=True)
    # Stored credentials would expire one day, and end the backups.
    with temporary_credentials("backup", "--admin") as credentials:
        run("admin", "backup", new, "--url", url, "--credentials", credentials)
    run("admin", "verify", new)
    backup = new.rename(f"{datetime.now(UTC):%Y%m%dT%H%M%SZ}.backup")
    new.symlink_to(backup)
    new.replace("latest")
    os.sync()
    for old in sorted({*Path().glob("*.backup")} - {backup}, reverse=True)[keep - 1 :]:
        old.unlink()


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
