"""Docker, Kubernetes and their clients, unpacked into the cache and not installed on the host."""

import fcntl
import hashlib
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Final

from tests.rigs.debian import CACHE

DIRECTORY: Final = CACHE / "containers"
DEBIAN: Final = (
    "containerd=1.6.*", "containernetworking-plugins=1.1.*", "docker.io=20.10.*", "runc=1.1.*",
    "iptables", "libip4tc2", "libip6tc2", "libnetfilter-conntrack3", "libnfnetlink0", "tini",
)  # fmt: skip
"""From Debian 12, whose mirrors keep only the latest patch of each."""
CONDA: Final = (
    "coredns=1.8.4", "docker-compose=5.5.1", "etcd=3.4.16", "kubernetes-client=1.34.3",
    "kubernetes-helm=4.2.0", "kubernetes-server=1.34.3",
)  # fmt: skip


def cached(name: str, inputs: object, build: Callable[[Path], object]) -> Path:
    """Return the directory that `build` has filled for these inputs, and call it if necessary."""
    directory = DIRECTORY / f"{name}-{hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]}"
    finished = directory / ".finished"
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    with (DIRECTORY / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not finished.exists():
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            build(directory)
        finished.touch()
    return directory


def conda_programs() -> Path:
    """Return the directory of helm, kubectl, docker-compose and the servers of Kubernetes."""

    def install(directory: Path) -> None:
        assert shutil.which("micromamba"), "micromamba is missing: Kubernetes is from conda-forge"
        create = ["micromamba", "create", "-qy", "--override-channels", "-c", "conda-forge"]
        subprocess.run([*create, "-p", directory / "env", *CONDA], check=True)

    return cached("conda", CONDA, install) / "env" / "bin"


def debian_programs() -> Path:
    """Return a directory to lay over /usr, with Docker, containerd and what they call."""

    def unpack(directory: Path) -> None:
        subprocess.run(["apt-get", "download", "-qq", *DEBIAN], cwd=directory, check=True)
        for archive in directory.glob("*.deb"):
            subprocess.run(["dpkg", "-x", archive, directory], check=True)
            archive.unlink()
        usr = directory / "usr"
        # The package's maintainer script would make these links.
        for name in ("iptables", "ip6tables"):
            for suffix in ("", "-save", "-restore"):
                (usr / "sbin" / f"{name}{suffix}").symlink_to("xtables-nft-multi")

    return cached("debian", DEBIAN, unpack) / "usr"
