"""A Docker daemon, and the image that it builds from the repository's Dockerfile."""

import hashlib
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tests.rigs.containers.programs import DIRECTORY, cached, conda_programs
from tests.rigs.containers.sandbox import Sandbox, sandbox
from tests.rigs.debian import ROOT, debian_tree

IMAGE: Final = "unisono:dev"
BASE: Final = "stand-in:dev"
"""Replaces the official Python image: Debian 13 with its Python, and wheels instead of an index."""
PAUSE: Final = "pause:dev"
"""Holds the namespaces of a pod."""
BASE_PYTHON: Final = "3.13"
BASE_OMITS: Final = ("dev/*", "usr/share/doc", "usr/share/locale", "var/cache", "var/lib/apt")
CACHED_IMAGES_MAX: Final = 4


@contextmanager
def docker(name: str = "docker") -> Iterator[Sandbox]:
    """Provide a sandbox in which `docker` and `docker compose` work. Its only image is `BASE`."""
    base = _base_archive()
    with sandbox(name) as box:
        plugins = box.directory / ".docker" / "cli-plugins"
        plugins.mkdir(parents=True)
        (plugins / "docker-compose").symlink_to(conda_programs() / "docker-compose")
        data = box.directory / "docker"
        box.serve("dockerd", "dockerd", f"--data-root={data}", "--oom-score-adjust=0")
        box.wait_for("docker", "version")
        path = "ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin"
        box.run("docker", "import", "--change", path, base, BASE)
        yield box


def image_archive() -> Path:
    """Return an archive of `IMAGE` and `PAUSE`. They are rebuilt if their sources have changed."""

    def build(directory: Path) -> None:
        with docker("build") as box:
            box.run("docker", "build", f"--build-arg=BASE={BASE}", "-t", IMAGE, ROOT)
            pause = f'FROM {BASE}\nCMD ["sleep", "infinity"]'
            box.run("docker", "build", "-t", PAUSE, "-", stdin=pause.encode())
            box.run("docker", "save", "-o", directory / "images.tar", IMAGE, PAUSE)
        by_last_use = sorted(DIRECTORY.glob("image-*/.finished"), key=lambda x: x.stat().st_mtime)
        for mark in by_last_use[: 1 - CACHED_IMAGES_MAX]:
            shutil.rmtree(mark.parent)

    return cached("image", (_base_archive(), _hash_context()), build) / "images.tar"


def _hash_context() -> str:
    """Return a digest of the Dockerfile and of the files that .dockerignore lets through."""
    paths = [":(literal)Dockerfile", ":(literal).dockerignore"]
    for rule in (ROOT / ".dockerignore").read_text().splitlines():
        if rule and rule != "*" and not rule.startswith("#"):
            paths.append(rule[1:] if rule.startswith("!") else f":(exclude){rule}")
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", *paths]
    digest = hashlib.sha256()
    for name in sorted(subprocess.check_output(listing, cwd=ROOT, text=True).split("\0")):
        if (ROOT / name).is_file():
            digest.update(name.encode() + hashlib.sha256((ROOT / name).read_bytes()).digest())
    return digest.hexdigest()


def _base_archive() -> Path:
    """Return the root file system of `BASE`."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    extras = project["project"]["optional-dependencies"]
    wanted = [*project["build-system"]["requires"], *project["project"]["dependencies"]]
    wanted += [*extras["metrics"], *extras["celery"]]
    pins = ROOT / "constraints" / "dev.txt"

    def build(directory: Path) -> None:
        tree, additions = debian_tree(["python3-pip", "python3-venv"]), directory / "additions"
        download = [sys.executable, "-m", "pip", "download", "-q", "--only-binary=:all:"]
        download += [f"--python-version={BASE_PYTHON}", f"--dest={additions}/wheels"]
        subprocess.run([*download, "-c", pins, *wanted], check=True)
        (additions / "etc").mkdir()
        (additions / "etc/pip.conf").write_text("[global]\nno-index = yes\nfind-links = /wheels\n")
        pack = ["tar", "-cf", directory / "base.tar", *(f"--exclude=./{x}" for x in BASE_OMITS)]
        pack += ["-C", tree, ".", "-C", additions, "./wheels", "./etc/pip.conf"]
        subprocess.run(pack, check=True)
        shutil.rmtree(additions)

    return cached("base", (wanted, pins.read_text(), BASE_OMITS), build) / "base.tar"
