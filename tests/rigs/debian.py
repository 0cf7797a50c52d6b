"""Debian 13 trees and Unisono's packages, for tests on containers and guests. Needs root."""

import fcntl
import hashlib
import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "unisono")
CLUSTER = (
    "corosync", "corosync-qdevice", "dbus", "dlm-controld", "iproute2", "logrotate", "pacemaker",
    "pacemaker-cli-utils", "pcs", "procps", "python3-cryptography", "python3-h11",
    "python3-lazy-loader", "python3-msgspec", "python3-prometheus-client", "python3-psutil",
    "python3-rich", "sbd", "systemd-sysv",
)  # fmt: skip
"""Debian's cluster stack, and what Unisono's packages depend on."""
CLUSTER_UNITS = "corosync corosync-qdevice dlm pacemaker pcsd pcsd-ruby sbd sbd_remote"


def debian_tree(packages: Sequence[str] = CLUSTER) -> Path:
    """Return a cached tree with `packages` installed and no cluster service enabled.

    The caller must not modify it. `apt-get install corosync` works in it without a network.
    """
    tree = CACHE / f"tests-{hashlib.sha256(repr(sorted(packages)).encode()).hexdigest()[:8]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with tree.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not tree.exists():
            unfinished = tree.with_suffix(".new")
            subprocess.run(["rm", "-rf", "--one-file-system", unfinished], check=True)
            _bootstrap(unfinished, packages)
            unfinished.rename(tree)
    return tree


def _bootstrap(tree: Path, packages: Sequence[str]) -> None:
    assert shutil.which("mmdebstrap"), "mmdebstrap is missing: apt install mmdebstrap"
    hooks = [
        f'for unit in {CLUSTER_UNITS}; do chroot "$1" systemctl -q disable $unit || true; done',
        """find "$1/var/cache/apt/archives" -name '*.deb' ! -name 'corosync_*' -delete""",
    ]
    command = ["mmdebstrap", "--quiet", "--variant=apt", "--dpkgopt=force-unsafe-io"]
    command += ["--skip=cleanup/apt", f"--include={','.join(packages)}"]
    command += [f"--customize-hook={hook}" for hook in hooks]
    command += ["trixie", str(tree), *os.environ.get("MIRROR", "").split()]
    # With make's PYTHONPYCACHEPREFIX, the packages would leave their Python modules uncompiled.
    environment = {k: v for k, v in os.environ.items() if not k.startswith("PYTHON")}
    subprocess.run(command, check=True, env=environment)


def build_packages(directory: Path, *options: str) -> Path:
    """Build the working tree into `directory`, with options of build_deb.sh, and return it."""
    script = ROOT / "tools" / "build_deb.sh"
    subprocess.run(["bash", script, "--output", directory, *options], check=True)
    return directory
