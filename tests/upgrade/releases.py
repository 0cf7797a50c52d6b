"""The releases that the upgrade tests run: pinned commits, this tree, and variants of this tree.

A release is a copy of `src` with a directory of commands that import from it. All releases share
the interpreter and the dependencies of the tests.
"""

import io
import os
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Final

RELEASE_0_5: Final = "d90ebc8819281b554ded63cb72657dca557d83a9"
"""The commit of 0.5.0, which creates stores at level 4, the oldest data that must open."""
RELEASE_0_6: Final = "2c48491d1f063a696ac3a02a2d2dd326cf795832"
"""The commit of 0.6.0, which creates stores at level 5."""
RELEASE_0_7: Final = "f6659c239c96d34713105144534f9d2f4df60f2e"
"""The commit of 0.7.0, whose ring has no loans."""
PINNED: Final = RELEASE_0_7
"""The commit of the previous release. See RELEASING.md."""

ROOT: Final = Path(__file__).resolve().parents[2]
BUILD: Final = ROOT / "build" / "upgrade" / os.environ.get("PYTEST_XDIST_WORKER", "main")
"""A fixed place, so that the bytecode of one run serves the next."""
_PATHS: Final = ("src", "packaging/bin", "pyproject.toml")
_VERSION: Final = re.compile(r'(?m)^(VERSION: Final = ")(.+)"')
_LEVELS: Final = re.compile(r"(?m)^(\w+: Final = Levels)\(([1-9]\d*), (\d+)\)")


class MissingHistory(Exception):
    """The checkout does not contain the requested commit."""


class Release:
    """A source tree whose commands can be run."""

    def __init__(self, root: Path) -> None:
        self.name = root.name
        self._root = root
        self._package = root / "src" / "unisono"

    @property
    def version(self) -> str:
        found = _VERSION.search((self._package / "_base/version.py").read_text())
        assert found, f"{self.name} has no version"
        return found[2]

    def command(self, name: str) -> str:
        """Return the path of `python` or of one of this release's commands."""
        return str(self._root / "bin" / name)

    def install_commands(self) -> None:
        """Create the commands that the release's own pyproject.toml declares."""
        project = tomllib.loads((self._root / "pyproject.toml").read_text())["project"]
        scripts = self._root / "packaging/bin"
        for name, entry_point in project["scripts"].items():
            module, function = entry_point.split(":")
            (scripts / name).write_text(
                f"from {module} import {function}\nraise SystemExit({function}())\n"
            )
        (self._root / "bin").mkdir()
        self._write_command("python")
        for script in scripts.iterdir():
            self._write_command(script.name, str(script))

    def _write_command(self, name: str, *arguments: str) -> None:
        """Bytecode is always kept, because compiling would dominate each of the many starts."""
        environment = ("PYTHONDONTWRITEBYTECODE=", f"PYTHONPATH={self._root / 'src'}")
        argv = shlex.join(["env", *environment, sys.executable, *arguments])
        path = Path(self.command(name))
        path.write_text(f'#!/bin/sh\nexec {argv} "$@"\n')
        path.chmod(0o755)

    def replace(self, module: str, old: str, new: str) -> None:
        """Change the only occurrence of `old` in a module."""
        path = self._package / module
        text = path.read_text()
        assert text.count(old) == 1, f"{module} contains {old!r} {text.count(old)} times"
        path.write_text(text.replace(old, new))

    def renumber(
        self, steps: int, levels: Callable[[int, int], tuple[int, int]], package: str = ""
    ) -> None:
        """Raise the minor version by `steps`, and apply `levels` to every range in `package`."""
        major, minor, *_ = self.version.split(".")
        self.replace("_base/version.py", self.version, f"{major}.{int(minor) + steps}.0")
        changed = 0
        for path in (self._package / package).rglob("*.py"):
            text, count = _LEVELS.subn(
                lambda found: f"{found[1]}{levels(int(found[2]), int(found[3]))}", path.read_text()
            )
            if count:
                path.write_text(text)
                changed += count
        assert changed, f"no line matches {_LEVELS.pattern}"


def _empty_directory(name: str) -> Path:
    directory = BUILD / name
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    return directory


def _archive(commit: str, *paths: str) -> bytes:
    archive = subprocess.run(["git", "archive", commit, *paths], cwd=ROOT, capture_output=True)
    if archive.returncode:
        raise MissingHistory(
            f"cannot extract commit {commit}: {archive.stderr.decode().strip()}. The upgrade tests "
            "need a git checkout with history; in a shallow clone, run `git fetch --unshallow`"
        )
    return archive.stdout


def read_files(commit: str, pattern: str) -> dict[str, bytes]:
    """Return the contents of the files of a commit that match a git pathspec, by path."""
    with tarfile.open(fileobj=io.BytesIO(_archive(commit, pattern))) as tar:
        return {each.name: file.read() for each in tar if (file := tar.extractfile(each))}


def from_commit(commit: str) -> Release:
    """Extract a commit from the history. Raises MissingHistory if it is not there."""
    archive = _archive(commit, *_PATHS)
    directory = _empty_directory(commit[:8])
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    release = Release(directory)
    release.install_commands()
    return release


def from_working_tree(name: str) -> Release:
    """Copy the working tree, including its uncommitted changes.

    The copy gets a version of its own. The tree keeps that of the previous release until the next
    one is made, so the tests could not tell which of the two a node reports.
    """
    directory = _empty_directory(name)
    subprocess.run(["cp", "-a", "--parents", *_PATHS, directory], cwd=ROOT, check=True)
    release = Release(directory)
    major, minor, patch = re.findall(r"\d+", release.version)[:3]
    release.replace("_base/version.py", release.version, f"{major}.{minor}.{int(patch) + 1}")
    release.install_commands()
    return release


def next_release() -> Release:
    """Simulate the next release, which supports one more level of every format."""
    release = from_working_tree("next")
    release.renumber(1, lambda low, high: (low, high + 1))
    return release


def distant_release(package: str) -> Release:
    """Simulate a much later release, whose `package` has no level in common with this tree's."""
    release = from_working_tree("distant")
    release.renumber(5, lambda _, high: (high + 1, high + 2), package)
    return release
