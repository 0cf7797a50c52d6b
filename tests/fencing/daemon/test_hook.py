"""Tests for the libvirt hook's script, its verification, and the placement file."""

import asyncio
import json
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.descriptors import descriptors_left
from unisono._fencing.cli import hook
from unisono._fencing.cli.command import run
from unisono._fencing.core.hook_script import render_hook
from unisono._fencing.core.versions import CONTROL_HEADER
from unisono._fencing.daemon import hook_monitor, link_probe
from unisono._fencing.daemon.hook_monitor import HookMonitor
from unisono._fencing.daemon.hypervisors.null_hypervisor import NullHypervisor
from unisono._fencing.daemon.local_backend import LocalBackend
from unisono._fencing.daemon.local_host import LocalHost
from unisono._fencing.daemon.placement_file import FILE_NAME, PlacementFile
from unisono._fencing.daemon.reachability import is_reachable

UUID = "6695eb01-f6a4-8304-79aa-97f2502e193f"


def call_hook(directory: Path, operation: str) -> "subprocess.CompletedProcess[str]":
    script = directory / "hook"
    script.write_text(render_hook(sys.executable, directory / "a b"))
    argv = ["sh", str(script), "web 1", operation, "begin", "-"]
    xml = f"<domain><name>web 1</name><uuid>{UUID}</uuid></domain>"
    return subprocess.run(argv, input=xml, capture_output=True, text=True, check=False)


def test_hook_without_daemon_refuses_only_new_vms(tmp_path: Path) -> None:
    refused = call_hook(tmp_path, "prepare")
    assert refused.returncode == 1
    assert "web 1 may not run on this host" in refused.stderr
    for operation in ("reconnect", "stopped", "release", "migrate"):
        allowed = call_hook(tmp_path, operation)
        assert (allowed.returncode, allowed.stdout) == (0, "")


@pytest.mark.parametrize(("reply", "status"), [(b"{}", 0), (b'{"error": "no"}', 1), (b"", 1)])
def test_hook_obeys_the_daemon(tmp_path: Path, reply: bytes, status: int) -> None:
    with socket.socket(socket.AF_UNIX) as listener, ThreadPoolExecutor(1) as pool:
        listener.bind(str(tmp_path / "a b"))
        listener.listen()
        called = pool.submit(call_hook, tmp_path, "prepare")
        with listener.accept()[0] as stream:
            request = json.loads(stream.recv(4096))
            stream.sendall(reply)
    assert request == {**CONTROL_HEADER, "command": "admit", "name": "web 1", "uuid": UUID}
    assert called.result().returncode == status


def test_hook_status_ignores_keys_of_a_later_release(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reply = {"is_active": True, "problem": "", "added": 1}
    monkeypatch.setattr(hook, "HOOK", tmp_path)
    monkeypatch.setattr(hook, "send_command", lambda *_: reply)
    assert hook.status(None).is_active


def test_hook_is_not_removed_behind_the_clusters_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "qemu.d" / "hook"
    monkeypatch.setattr(hook, "HOOK", path)
    monkeypatch.setattr(hook, "LIBVIRT_DAEMONS", ())
    instance = ["--instance", str(tmp_path)]
    assert run(["hook", "install", *instance]) == 0
    assert os.access(path, os.X_OK)
    assert run(["hook", "status", *instance]) == 1
    assert (run(["hook", "remove", *instance]), path.exists()) == (1, True)
    assert (run(["hook", "remove", "--yes", *instance]), path.exists()) == (0, False)


@pytest.mark.usefixtures("frozen_time")
async def test_hook_is_active_only_while_the_tested_file_is_in_place(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    problems = ["not called", "", ""]
    monkeypatch.setattr(hook_monitor, "_probe", lambda uri, token: problems.pop(0))
    monitor = HookMonitor(print, path := tmp_path / "hook")
    path.touch()
    results = []
    for kinds in (["libvirt", "qmp"], ["libvirt"], ["libvirt"]):
        monitor.backends = [(kind, "") for kind in kinds]
        await monitor.verify()
        results.append(bool(monitor.active_version()))
    assert results == [False, False, True]
    path.rename(tmp_path / "other")
    assert not monitor.active_version()
    path.touch()
    assert not monitor.active_version()
    monitor.release()
    await monitor.verify()
    monitor.close()
    assert (monitor.active_version(), monitor.problem) == (None, "it is being removed")


@pytest.mark.usefixtures("frozen_time")
async def test_scan_that_began_earlier_covers_neither_the_hook_nor_its_vms() -> None:
    hooks: list[object] = [None]
    local = LocalHost(LocalBackend([NullHypervisor("db")]), lambda: hooks[-1])
    scan = asyncio.create_task(local.scan())
    await asyncio.sleep(0)
    hooks.append("active")
    local.admit("web", UUID)
    await scan
    machines, _, is_guarded = local.report()
    assert ([vm.name for vm in machines], is_guarded) == (["db", "web"], False)
    await local.scan()
    machines, _, is_guarded = local.report()
    assert ([vm.name for vm in machines], is_guarded) == (["db"], True)


@pytest.mark.usefixtures("frozen_time")
async def test_placement_file_round_trips_and_tolerates_damage(tmp_path: Path) -> None:
    lines: list[str] = []
    group: Any = SimpleNamespace(claims={}, log=lines.append)
    (tmp_path / FILE_NAME).write_text('{"web": "x"}')
    file = PlacementFile(tmp_path, group)
    assert "cannot read" in lines.pop()
    group.claims = {UUID: 3}
    assert await file.save()
    group.claims = {}
    PlacementFile(tmp_path, group)
    assert (group.claims, lines) == ({UUID: 3}, [])


@pytest.mark.usefixtures("frozen_time")
async def test_failed_write_of_placement_file_is_logged_and_retried(tmp_path: Path) -> None:
    lines: list[str] = []
    group: Any = SimpleNamespace(claims={}, log=lines.append)
    file = PlacementFile(tmp_path, group)
    (tmp_path / FILE_NAME).mkdir()
    group.claims = {UUID: 3}
    assert not await file.save()
    assert "cannot write" in lines.pop()
    (tmp_path / FILE_NAME).rmdir()
    assert await file.save()
    assert json.loads((tmp_path / FILE_NAME).read_text()) == {UUID: 3}


@pytest.mark.usefixtures("frozen_time")
async def test_refused_connection_shows_that_a_host_is_up() -> None:
    assert await is_reachable(["127.0.0.9"])
    assert not await is_reachable(["224.0.0.1"])


async def test_lack_of_descriptors_does_not_make_a_host_unreachable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(link_probe, "local_addresses", list)  # it would fail before any probe
    with pytest.raises(OSError, match="Too many open files"), descriptors_left(0):
        await is_reachable(["127.0.0.9"])
