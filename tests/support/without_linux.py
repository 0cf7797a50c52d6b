"""Run a module with the interfaces that macOS lacks hidden: `without_linux.py MODULE ARGUMENT...`.

This imitates another platform; it is not one. `mypy --platform darwin src` lists our uses of such
names. Subprocesses are not affected.
"""

import errno
import os
import runpy
import sys
import sysconfig
from importlib import import_module

HIDDEN = {
    "select": "epoll EPOLL POLLRDHUP",
    "errno": "ENONET EBADFD EREMOTEIO",
    "fcntl": "F_ADD_SEALS F_SEAL F_SETPIPE F_GETPIPE",
    "mmap": "MAP_POPULATE MADV_DONTFORK MADV_DONTDUMP",
    "os": "eventfd EFD_ memfd MFD_ pidfd P_PIDFD O_PATH O_TMPFILE O_NOATIME fdatasync pipe2 waitid "
    "posix_fallocate posix_fadvise sched_get sched_set sched_param SCHED_IDLE getxattr getrandom "
    "getres setres splice copy_file_range timerfd",
    "resource": "prlimit RUSAGE_THREAD",
    "signal": "pidfd sigwaitinfo sigtimedwait SIGRT SIGPWR",
    "socket": "SO_PEER SO_PASS SO_PRIORITY SCM_CREDENTIALS SOCK_NONBLOCK SOCK_CLOEXEC MSG_NOSIGNAL "
    "MSG_MORE AF_NETLINK AF_PACKET AF_VSOCK TCP_INFO TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_CORK",
    "time": "CLOCK_BOOTTIME pthread_getcpuclockid",
}
"""The prefixes of the names that are deleted from each module."""
SYMBOLS = {"capget", "malloc_trim", "mallopt", "memfd_create", "prctl", "sem_timedwait", "setfsuid"}
DIRECTORIES = ("/proc/", "/sys/", "/dev/shm/", "/run/", "\0")
SOCKET_PATH_BYTES_MAX = 103


def check_path(path: object) -> None:
    is_path = isinstance(path, str | bytes | os.PathLike)
    if is_path and f"{os.fsdecode(path)}/".startswith(DIRECTORIES):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def audit(event: str, arguments: tuple) -> None:
    if event in {"open", "os.listdir", "os.scandir", "os.mkdir"}:
        check_path(arguments[0])
    elif event in {"socket.bind", "socket.connect"}:
        check_path(arguments[1])
        if len(arguments[1]) > SOCKET_PATH_BYTES_MAX:
            raise OSError("AF_UNIX path too long")
    elif event == "ctypes.dlsym" and arguments[1] in SYMBOLS:
        raise AttributeError(f"symbol not found: {arguments[1]}")


def guard(name: str) -> None:
    """Hide the directories from a function of `os` that raises no audit event."""
    function = getattr(os, name)
    setattr(os, name, lambda path, **options: check_path(path) or function(path, **options))


def hide() -> None:
    for name, prefixes in HIDDEN.items():
        module = import_module(name)
        for each in [each for each in vars(module) if each.startswith((*prefixes.split(),))]:
            delattr(module, each)
    sysconfig.get_config_vars()
    for name in ("ctypes", "shutil", "urllib.request", "uuid"):  # these would look for real macOS
        import_module(name)
    # psutil supports macOS, but only its module for Linux is installed, which needs this name.
    socket = import_module("socket")
    socket.AF_PACKET = socket.PF_PACKET
    import_module("psutil")
    del socket.AF_PACKET
    for name in ("stat", "lstat", "readlink"):
        guard(name)
    fcntl = import_module("fcntl")
    fcntl.F_FULLFSYNC = fcntl.F_GETFD
    sys.platform = "darwin"
    sys.addaudithook(audit)


if __name__ == "__main__":
    del sys.argv[0], sys.path[0]
    hide()
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
