"""Tests for fence agents as a source of host fencing, and for the regular test of the sources."""

import asyncio
import time
from pathlib import Path

import pytest

from unisono._base.errors import ConfigError
from unisono._fencing.daemon import source_check
from unisono._fencing.daemon.source_check import Peer, SourceCheck
from unisono._linux.fencing_sources import FenceAgents, read_fence_agents

OFF = "echo 'Status: OFF'; exit 2"


def write_agents(directory: Path, text: str) -> Path:
    (path := directory / "agents").touch(0o600)
    path.write_text(text)
    return path


def make_source(directory: Path, script: str) -> FenceAgents:
    (agent := directory / "agent").touch(0o700)
    agent.write_text(f"#!/bin/sh\ncd {directory}\n{script}\n")
    return FenceAgents(write_agents(directory, f"# BMCs\n[2]\nagent = {agent}\npassword=hu#nter=2"))


async def test_agent_gets_secrets_on_stdin_and_off_is_dated_before_its_start(
    tmp_path: Path,
) -> None:
    source = make_source(tmp_path, f"date +%s.%N >started; {{ echo $#; cat; }} >input; {OFF}")
    before = time.time()
    assert before <= await source.find_last("host2", 2) <= float((tmp_path / "started").read_text())
    assert (tmp_path / "input").read_text() == "0\npassword=hu#nter=2\naction=status\n"
    assert await make_source(tmp_path, "echo Status: ON").find_last("host2", 2) is None
    with pytest.raises(OSError, match=r"no section \[host3\]"):
        await source.find_last("host3", 3)


@pytest.mark.parametrize(
    ("script", "error"),
    [
        ("syntax error (", "exit status 2"),
        ("echo 'Status: OFF'; exit 1", "exit status 1"),
        ("grep password >&2; exit 1", r"password=\*\*\*$"),
    ],
)
async def test_failed_agent_confirms_nothing(tmp_path: Path, script: str, error: str) -> None:
    with pytest.raises(OSError, match=error):
        await make_source(tmp_path, script).find_last("host2", 2)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "is empty"),
        ("password=hunter", r":1: expected \[host\]$"),
        ("[a]\npassword hunter", r":2: expected name=value or \[host\]$"),
        ("[a]\n[a]", "duplicate section"),
        ("[a]\nplug=1\nplug=2", "duplicate parameter"),
        ("[a]\naction=off", "not allowed"),
        ("[a]\nmissing-as-off=false", "not allowed"),
        ("[a]\nplug=1", "needs a line"),
        ("[a]\nagent=fence_missing", "not installed"),
    ],
)
def test_invalid_agents_file_is_rejected(tmp_path: Path, text: str, error: str) -> None:
    with pytest.raises(ConfigError, match=error):
        read_fence_agents(write_agents(tmp_path, text))


def test_agents_file_must_be_private(tmp_path: Path) -> None:
    (path := write_agents(tmp_path, "[a]\nagent=true")).chmod(0o644)
    with pytest.raises(ConfigError, match="accessible to other users"):
        read_fence_agents(path)


@pytest.mark.parametrize(
    ("script", "error"), [("exit 1", "status 1"), (OFF, "running host as off")]
)
async def test_broken_source_is_reported_until_it_is_repaired(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, error: str
) -> None:
    for name in ("POLL_SECONDS", "RETRY_SECONDS", "ALIVE_SECONDS"):
        monkeypatch.setattr(source_check, name, 0.01)
    lines: asyncio.Queue[str] = asyncio.Queue()
    source = make_source(tmp_path, f"[ -e repaired ] && exit; {script}")
    check = SourceCheck([source], lambda: {2: Peer("host2", True)}, lines.put_nowait)
    task = asyncio.create_task(check.run())
    assert error in await lines.get()
    assert check.status() == {source.name: False}
    (tmp_path / "repaired").touch()
    while not check.status()[source.name]:
        await asyncio.sleep(0.01)
    task.cancel()
    await asyncio.wait([task])


@pytest.mark.parametrize("agent", ["fence_scsi", "/usr/sbin/fence_ifmib", "fence_sbd"])
def test_agent_that_does_not_report_power_is_refused(tmp_path: Path, agent: str) -> None:
    with pytest.raises(ConfigError, match="as off while it runs"):
        read_fence_agents(write_agents(tmp_path, f"[host2]\nagent={agent}"))
