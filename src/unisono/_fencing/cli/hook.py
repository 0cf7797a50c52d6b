"""`unisono fence hook`: installs, removes and checks the libvirt hook."""

import os
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from unisono._client.discovery import fenced_control_path
from unisono._fencing.cli.control import ControlError, send_command
from unisono._fencing.core.hook_script import HOOK_PATH, render_hook
from unisono._linux.atomic_file import write_atomically

OPERATIONS: Final = ("install", "remove", "status")
HOOK: Final = Path(HOOK_PATH)
LIBVIRT_DAEMONS: Final = ("libvirtd", "virtqemud")
RELOAD_SECONDS: Final = 0.5
"""Time that libvirtd gets to find the hook before each test."""
TESTS_MAX: Final = 4


class HookState(NamedTuple):
    """The state of the hook. `problem` says why it is not active."""

    is_installed: bool
    is_active: bool
    problem: str

    def describe(self) -> str:
        """Return the state as a sentence."""
        if not self.is_installed:
            return "The libvirt hook is not installed."
        if self.is_active:
            return "The libvirt hook is active: VMs start here only if the cluster knows of them."
        return f"The libvirt hook is installed, but not active yet: {self.problem}"


def status(directory: Path | None) -> HookState:
    """Ask the daemon whether libvirtd calls the hook."""
    if not HOOK.exists():
        return HookState(False, False, "it is not installed")
    try:
        reply = send_command(directory, "hook status")
    except ControlError as reason:
        return HookState(True, False, f"{reason}; until then, the hook refuses all VMs")
    return HookState(True, reply["is_active"], reply["problem"])


def install(directory: Path | None) -> HookState:
    """Write the hook and make libvirtd load it; raise ControlError on failure."""
    text = render_hook(sys.executable, fenced_control_path(directory).absolute())
    try:
        HOOK.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(HOOK, text.encode(), mode=0o755)
    except OSError as reason:
        raise ControlError(f"cannot write {HOOK}: {reason.strerror}; run this as root") from reason
    if _reload_libvirt() and fenced_control_path(directory).exists():
        for _ in range(TESTS_MAX - 1):
            time.sleep(RELOAD_SECONDS)
            if (state := status(directory)).is_active:
                return state
    return status(directory)


def remove(directory: Path | None, *, is_forced: bool) -> HookState:
    """Tell the cluster and then delete the hook; raise ControlError on failure."""
    if HOOK.exists():
        try:
            send_command(directory, "hook release")
        except ControlError as reason:
            if not is_forced:
                raise ControlError(
                    f"the other hosts may still rely on the hook ({reason}); if this host has left "
                    "the cluster, run `unisono fence retire` on one of them and then use --yes"
                ) from reason
        try:
            HOOK.unlink()
        except OSError as reason:
            raise ControlError(f"cannot remove {HOOK}: {reason.strerror}") from reason
    return status(directory)


def _reload_libvirt() -> bool:
    """Send SIGHUP to libvirt's QEMU daemon; return False if none is running."""
    for name in LIBVIRT_DAEMONS:
        with suppress(OSError, ValueError):
            pid = int(Path(f"/run/{name}.pid").read_text())
            if Path(f"/proc/{pid}/comm").read_text().strip() == name:
                os.kill(pid, signal.SIGHUP)
                return True
    return False
