"""What a run leaves out, and why: by marks, for want of root, of programs, or of namespaces."""

import os
import shutil
import subprocess
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Final

import pytest

KINDS: Final = {
    "slow": ("take minutes or hours", "make acceptance"),
    "interop": ("run beside real Corosync daemons", "make test-all, as root"),
    "root": ("need root", "make test-all, as root"),
    "long": ("take longer", "make test-all"),
}
"""By mark, the first that fits: what these tests do, and the command that runs them."""
NAMESPACES: Final = ("unshare", "--net", "--mount", "--pid", "--fork", "--propagation", "private")


@cache
def _refused_namespaces() -> str:
    """What root may not do here, as in many containers and in a plain chroot; empty if it may."""
    done = subprocess.run([*NAMESPACES, "true"], check=False, capture_output=True, text=True)
    return done.stderr.strip()


def why_skipped(item: pytest.Item, folder: str) -> str:
    """Why this test, though selected, cannot run here; empty if it can."""
    is_interop = item.get_closest_marker("interop") is not None
    if not is_interop and item.get_closest_marker("root") is None:
        return ""
    if os.geteuid() != 0:
        return "needs root (network namespaces, other users' credentials)"
    if (is_interop or folder == "system/life") and (refusal := _refused_namespaces()):
        return f"needs namespaces, which this system refuses: {refusal}"
    if is_interop and not shutil.which("corosync"):
        return "needs Debian's corosync: make daemons"
    return ""


def kinds(items: Iterable[pytest.Item]) -> Counter[str]:
    """How many tests of each kind there are among these."""
    found = (next(filter(item.get_closest_marker, KINDS), "") for item in items)
    return Counter(kind for kind in found if kind)


def summary(left_out: Counter[str]) -> Iterator[str]:
    """Lines about what the marks of this run left out."""
    for kind, (what, command) in KINDS.items():
        if count := left_out[kind]:
            yield f"left out: tests that {what} ({count:,}): {command}"
