"""Run a test scenario in private PID, mount, network and IPC namespaces.

`run_in_sandbox` calls a module-level function in the sandbox and returns its result. The function
runs as PID 1, so the kernel kills all other processes in the sandbox when it exits or when the
waiting test dies. PIDs can be limited or chosen in order to force their reuse.

See unshare(1), mount(2) and pid_namespaces(7).
"""

import ctypes
import json
import os
import signal
import subprocess
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path(__file__).resolve().parents[3]
NOBODY: Final = 65_534
PIDS_MIN: Final = 400
"""The smallest useful PID limit. After a wraparound, the kernel skips the first 300 PIDs."""
SECONDS_MAX: Final = 300.0
PRIVATE: Final = ("/tmp", "/dev/shm", "/run", "/root", "/var/lib/corosync", "/var/log/corosync")
"""Directories that get a fresh tmpfs. Covering /root lets other users reach an interpreter in it.
"""
_RESULT: Final = "result: "
_PIDS_FILE: Final = Path("/proc/sys/kernel/pid_max")
_LAST_PID: Final = Path("/proc/sys/kernel/ns_last_pid")
_OWN_PID_MAX: Final = (6, 14)
"""The first kernel with a pid_max per PID namespace. In older ones, it applies to the whole host.
"""
READ_ONLY: Final = 1
NOEXEC: Final = 8
REMOUNT: Final = 32
_MS_BIND: Final = 4096
_MNT_DETACH: Final = 2
_libc: Final = ctypes.CDLL(None, use_errno=True)


class SandboxError(Exception):
    """The scenario failed. The message includes its output."""


def run_in_sandbox(
    scenario: Callable[..., Any], *arguments: Any, pids: int = 0, seconds: float = SECONDS_MAX
) -> Any:
    """Return `scenario(*arguments)`, run in a sandbox. A nonzero `pids` sets the PID limit."""
    namespaces = ["--pid", "--fork", "--kill-child", "--mount", "--mount-proc", "--net", "--ipc"]
    command = [
        "setpriv",
        "--pdeathsig",
        "KILL",
        "unshare",
        *namespaces,
        "--propagation",
        "private",
        "--",
    ]
    program = [
        sys.executable,
        "-B",
        "-m",
        "tests.system.life.sandbox",
        _module_of(scenario),
        scenario.__name__,
    ]
    paths = [str(ROOT / "src"), str(ROOT)]
    outcome = subprocess.run(
        [*command, *program, json.dumps([pids, *arguments])],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=seconds,
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": ":".join(paths), "PYTHONDONTWRITEBYTECODE": "1"},
    )
    for line in outcome.stdout.splitlines():
        if line.startswith(_RESULT):
            return json.loads(line.removeprefix(_RESULT))
    raise SandboxError(
        f"exit status {outcome.returncode}\n{outcome.stdout[-8000:]}{outcome.stderr[-8000:]}"
    )


def _module_of(scenario: Callable[..., Any]) -> str:
    """Return the importable name of the scenario's module, even if it is running as `__main__`."""
    specification = getattr(sys.modules[scenario.__module__], "__spec__", None)
    return specification.name if specification is not None else scenario.__module__


# -- Everything below runs inside the sandbox. -----------------------------------------------------


def mount(
    fs_type: str, target: str, options: str = "", *, source: str = "sandbox", flags: int = 0
) -> None:
    """Mount a new file system of type `fs_type`, or bind-mount `source` if the type is empty."""
    flags |= 0 if fs_type else _MS_BIND
    args = [item.encode() or None for item in (source, target, fs_type)]
    if _libc.mount(*args, flags, options.encode() or None) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), target)


def unmount(target: str, *, lazily: bool = False) -> None:
    """Unmount the topmost file system at `target`. With `lazily`, detach it even if it is busy."""
    if _libc.umount2(target.encode(), _MNT_DETACH if lazily else 0) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), target)


def _mount_private_directories() -> None:
    """Mount the private directories, keeping the checkout and the interpreter accessible."""
    paths = {Path(path) for path in (ROOT, sys.prefix, sys.base_prefix)}
    # A nested path is covered by the bind mount of its parent.
    needed = [str(path) for path in paths if paths.isdisjoint(path.parents)]
    descriptors = {path: os.open(path, os.O_PATH) for path in needed if path.startswith(PRIVATE)}
    for directory in filter(os.path.isdir, PRIVATE):
        mount("tmpfs", directory, "mode=1777" if directory in PRIVATE[:2] else "mode=755")
    for path, descriptor in descriptors.items():
        os.makedirs(path)
        mount("", path, source=f"/proc/self/fd/{descriptor}")
        os.close(descriptor)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def has_namespaced_pid_max() -> bool:
    """Return True if the kernel can limit a namespace's PIDs without affecting the host."""
    major, minor = os.uname().release.split(".")[:2]
    return (int(major), int(minor.split("-")[0])) >= _OWN_PID_MAX


def limit_pids(count: int) -> None:
    """Limit PIDs to `count`. On older kernels, check that `set_next_pid` works instead."""
    if has_namespaced_pid_max():
        _PIDS_FILE.write_text(str(count))
    elif not _LAST_PID.exists():
        raise SandboxError("this kernel can neither limit pids nor choose them")


def set_next_pid(pid: int) -> None:
    """Make the kernel assign `pid` to the next process, if it is free."""
    if _LAST_PID.exists():
        _LAST_PID.write_text(str(pid - 1))
    else:
        use_pids_up_to(pid)


def use_pids_up_to(pid: int) -> None:
    """Fork short-lived processes until `pid` is next, for kernels without ns_last_pid."""
    for _ in range(2 * PIDS_MIN):
        child = os.fork()
        if child == 0:
            os._exit(0)
        os.waitpid(child, 0)
        if child == pid - 1:
            return
    raise SandboxError(f"pid {pid - 1} was never assigned")


def reap() -> None:
    """Reap the exited orphans that this process has inherited as PID 1."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            continue


def main() -> None:
    """Run the scenario named on the command line and print its result."""
    module, name, arguments = sys.argv[1:]
    pids, *rest = json.loads(arguments)
    signal.signal(signal.SIGINT, lambda *_: None)  # Unlike SIG_IGN, this is reset by exec.
    try:
        _mount_private_directories()
        if pids:
            limit_pids(pids)
        result = getattr(import_module(module), name)(*rest)
    except BaseException:  # noqa: BLE001  # the test reports the traceback
        traceback.print_exc()
        sys.stderr.flush()
        os._exit(1)
    print(f"\n{_RESULT}{json.dumps(result)}", flush=True)
    os._exit(0)


if __name__ == "__main__":
    main()
