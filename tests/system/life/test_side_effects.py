"""Tests that read-only commands have no side effects on the file system (BB3)."""

import json
import os
import subprocess
import sys

import pytest

from tests.system.life import listing
from tests.system.life.daemons import Daemon, DaemonSetup
from tests.system.life.sandbox import ROOT, run_in_sandbox
from unisono.cli.main import COMMANDS

pytestmark = pytest.mark.root
AUDIT_SCRIPT = """
import json, os, sys
from importlib import import_module
found = []
CHANGES = {"os.mkdir", "os.rename", "os.link", "os.symlink", "os.remove", "os.rmdir", "os.truncate",
           "os.chmod", "os.chown", "os.utime", "socket.bind", "os.fork", "os.forkpty",
           "os.posix_spawn", "subprocess.Popen", "os.setxattr", "shutil.rmtree"}
WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_APPEND
def note(event, given):
    if event == "open":
        if (given[2] or 0) & WRITING or set(given[1] or "") & set("wax+"):
            found.append(f"open {given[0]}")
    elif event in CHANGES or event == "mmap.__new__" and given[0] != -1:
        found.append(f"{event} {given}")
def refuse(*given):
    found.append(f"memfd_create {given}")
    raise OSError(12, "none here")
sys.addaudithook(note)
os.memfd_create = refuse
sys.argv = sys.argv[2:]
module, name = sys.argv[0].split(":")
try:
    status = getattr(import_module(module), name)(sys.argv[1:])
except SystemExit as end:
    status = end.code
sys.stdout.flush()
print(json.dumps([status or 0, found]), file=sys.stderr)
"""
DAEMON = "unisono.engine.daemon.main:main"
COMMAND = "unisono.cli.main:main"


def _audit(program: str, *arguments: str) -> list[object]:
    """Run a command under an audit hook, and return its exit status and side effects."""
    outcome = subprocess.run(
        [sys.executable, "-B", "-c", AUDIT_SCRIPT, "-", program, *arguments],
        stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=20, cwd=ROOT,
    )  # fmt: skip
    assert outcome.stderr.endswith("]]\n") or outcome.stderr.endswith("[]]\n"), outcome.stderr
    return json.loads(outcome.stderr.splitlines()[-1])


def audit_commands() -> dict[str, object]:
    """Audit every read-only command before, during and after a daemon's run."""
    setup = DaemonSetup("/run/one")
    instance_options = ["--instance", str(setup.instance)]
    results: dict[str, object] = {}

    def audit_all(phase: str) -> None:
        before = listing.files()
        for option in ("-v", "-h", "-t"):
            results[f"{phase}: unisonod {option}"] = _audit(DAEMON, *setup.options(option))
        for name in ("status", "blackbox"):
            results[f"{phase}: {name}"] = _audit(COMMAND, name, *instance_options)
        results[f"{phase}: files"] = [0, sorted(before.items() ^ listing.files().items())]

    audit_all("before")
    for name in COMMANDS:
        results[f"{name} --help"] = _audit(COMMAND, *name.split(), "--help")
    results["version"] = _audit(COMMAND, "version")
    daemon = setup.start()
    audit_all("beside")
    results["beside: second"] = [setup.probe("-f").status, []]
    assert daemon.is_alive
    dumper = Daemon(daemon.children[0])
    daemon.send(9)
    daemon.wait()
    dumper.wait()  # The dumper exits after writing the dump.
    audit_all("after")
    return results


@pytest.mark.slow
def test_bb3_read_only_commands_have_no_side_effects() -> None:
    results = run_in_sandbox(audit_commands)
    assert {name: changes for name, (_, changes) in results.items() if changes} == {}
    statuses = {name: status for name, (status, _) in results.items()}
    failed = {name: status for name, status in statuses.items() if status}
    assert failed.pop("beside: second") == 18
    assert all(name.split(": ")[1] in {"status", "blackbox"} for name in failed), failed
    assert statuses["beside: status"] == 0


def test_bb3_audit_hook_detects_file_creation(tmp_path) -> None:
    key = tmp_path / "key"
    status, results = _audit(COMMAND, "auth", "keygen", "-k", str(key))
    assert status == 0
    assert any(str(key.parent) in item for item in results)
    assert os.path.exists(key)
