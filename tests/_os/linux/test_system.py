"""Tests for the pid file, scheduling priority, memory settings and interface lookup."""

import fcntl
import os
import subprocess
import sys

import pytest

from unisono._os.linux.interfaces import interface_of, local_addresses
from unisono._os.linux.process import AlreadyRunning, PidFile, is_setuid

SECONDS_MAX = 60


def run(code: str) -> subprocess.CompletedProcess[str]:
    """Run code in a new process, so that its changes to the process state do not persist."""
    return subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=SECONDS_MAX
    )


def hold(path) -> subprocess.Popen[str]:
    code = "from unisono._os.linux.process import PidFile"
    code += f"; PidFile({str(path)!r}); print(1, flush=True)"
    process = subprocess.Popen(
        [sys.executable, "-c", code + "; input()"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdout.readline() == "1\n"
    return process


def test_pid_file_holds_the_pid_and_is_removed(tmp_path):
    path = tmp_path / "pid"
    pid_file = PidFile(str(path))
    assert path.read_text() == f"{os.getpid()}\n"
    assert path.stat().st_mode & 0o777 == 0o640
    pid_file.remove()
    assert not path.exists()


def test_locked_pid_file_names_its_holder(tmp_path):
    path = tmp_path / "pid"
    with hold(path) as other:
        with pytest.raises(AlreadyRunning, match=f"pid {other.pid}"):
            PidFile(str(path))
        assert path.read_text() == f"{other.pid}\n"
        other.communicate("\n")


def test_stale_pid_file_is_taken_over(tmp_path):
    path = tmp_path / "pid"
    path.write_text("1234567890123\n")  # longer than our pid, to check truncation
    pid_file = PidFile(str(path))
    assert path.read_text() == f"{os.getpid()}\n"
    pid_file.remove()


def test_pid_file_unlinked_before_locking_is_recreated(tmp_path, monkeypatch):
    path = tmp_path / "pid"
    lock = fcntl.lockf

    def late(descriptor, how):
        monkeypatch.setattr(fcntl, "lockf", lock)
        path.unlink()  # the previous holder has just exited
        lock(descriptor, how)

    monkeypatch.setattr(fcntl, "lockf", late)
    pid_file = PidFile(str(path))
    assert path.read_text() == f"{os.getpid()}\n"
    pid_file.remove()


def test_symlinked_pid_file_is_rejected(tmp_path):
    (tmp_path / "victim").write_text("precious")
    (tmp_path / "pid").symlink_to(tmp_path / "victim")
    with pytest.raises(OSError, match="symbolic links"):
        PidFile(str(tmp_path / "pid"))
    assert (tmp_path / "victim").read_text() == "precious"


def test_ordinary_process_is_not_setuid():
    assert not is_setuid()


@pytest.mark.root
@pytest.mark.parametrize("call", ["setresuid(65534, 0, 0)", "setresgid(65534, 0, 0)"])
def test_daemon_refuses_to_run_setuid_or_setgid(call):
    ran = run(f"import os; os.{call}; from unisono.engine.daemon.main import main; main(['-t'])")
    assert ran.returncode == 0
    assert ran.stderr == "unisonod: refusing to run set-uid or set-gid\n"


@pytest.mark.root
@pytest.mark.parametrize(
    ("inherited", "priority", "nice"),
    [
        (0, "-15", -15),
        (-18, "0", -18),
        (3, "0", 3),
        (0, "max", -20),
        (0, "min", 19),
        (-9, "-4", -4),
    ],
)
def test_priority_applies_to_existing_threads(inherited, priority, nice):
    ran = run(
        "import os, threading; from unisono._os.linux.process import set_priority as p\n"
        f"os.setpriority(0, 0, {inherited})\n"
        "t = threading.Thread(target=threading.Event().wait, daemon=True); t.start()\n"
        f"print(p(real_time=False, priority={priority!r}), os.sched_getscheduler(0))\n"
        "print(os.getpriority(0, 0), os.getpriority(0, t.native_id))"
    )
    assert ran.stdout == f"[] 0\n{nice} {nice}\n"


@pytest.mark.root
def test_denied_priority_is_reported():
    ran = run(
        "import os; from unisono._os.linux.process import set_priority as p\n"
        "os.setresuid(65534, 65534, 65534)\n"
        "print(p(real_time=False, priority='-15')); print(p(real_time=True, priority='0'))"
    )
    first, second = ran.stdout.splitlines()
    assert first == "['nice -15: Permission denied']"
    assert second == "['SCHED_RR: Operation not permitted', 'nice -20: Permission denied']"


@pytest.mark.root
def test_refused_real_time_falls_back_to_highest_nice_value():
    """A kernel with CONFIG_RT_GROUP_SCHED refuses it even to root."""
    ran = run(
        "import os; from unisono._daemon.daemon import request_priority\n"
        "def refuse(*_): raise PermissionError(1, 'refused')\n"
        "os.sched_setscheduler = refuse; logged = []\n"
        "request_priority(logged.append, real_time=True, priority='5')\n"
        "print(logged[0].text, os.getpriority(0, 0))"
    )
    assert ran.stdout == "SCHED_RR: refused; using nice -20 instead -20\n"


def test_descriptor_limit_is_raised_to_hard_limit():
    code = (
        "import resource as r; from unisono._os.linux.process import raise_descriptor_limit;"
        "hard = r.getrlimit(r.RLIMIT_NOFILE)[1]; r.setrlimit(r.RLIMIT_NOFILE, (64, hard));"
        "raise_descriptor_limit(); assert r.getrlimit(r.RLIMIT_NOFILE) == (hard, hard)"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


def test_memory_is_not_locked_under_a_finite_limit():
    ran = run(
        "import os, resource\n"
        "resource.setrlimit(resource.RLIMIT_MEMLOCK, (65536, 65536))\n"
        "from unisono._os.linux.memory import lock_memory\n"
        "if os.geteuid() == 0: os.setresuid(65534, 65534, 65534)\n"
        "print(lock_memory()); len(bytearray(50_000_000))"
    )
    assert ran.returncode == 0
    assert ran.stdout == "RLIMIT_MEMLOCK is 65536 bytes\n"


def test_freed_memory_is_not_faulted_in_again():
    """With glibc's default thresholds, each 4 MiB buffer would need new pages."""
    code = (
        "import resource\n"
        "faults = lambda: resource.getrusage(resource.RUSAGE_SELF).ru_minflt\n"
        "from unisono._os.linux.memory import keep_freed_memory\n"
        "print(keep_freed_memory())\n"
        "for _ in range(3): bytearray(4 << 20)\n"
        "before = faults()\n"
        "for _ in range(20): bytearray(4 << 20)\n"
        "print(faults() - before)"
    )
    granted, faults = run(code).stdout.split()
    if granted == "False":
        pytest.skip("this C library has no mallopt")
    assert int(faults) < 1000


def test_local_addresses_include_loopback():
    entries = [entry for entry in local_addresses() if entry.address == "127.0.0.1"]
    assert [(e.prefix_length, e.interface, e.is_loopback) for e in entries] == [(8, "lo", True)]
    assert entries[0].interface_index > 0


@pytest.mark.parametrize(
    ("address", "interface"),
    [("127.0.0.1", "lo"), ("127.55.3.2", "lo"), ("203.0.113.77", None), ("2001:db8::77", None)],
)
def test_interface_lookup_finds_only_local_addresses(address, interface):
    entry = interface_of(address)
    assert (entry.interface if entry else None) == interface
