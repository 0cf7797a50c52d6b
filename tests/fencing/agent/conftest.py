"""Fixtures that run the agent in-process against a fake host on the loopback interface."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeAlias

import pytest

from tests.fencing.agent.clock import AgentClock
from tests.fencing.agent.host import KEY, MulticastHost
from unisono.fencing.agent.main import main

Run: TypeAlias = Callable[..., tuple[int, str, str]]


@pytest.fixture
def key_file(tmp_path: Path) -> str:
    path = tmp_path / "key"
    path.write_bytes(KEY)
    path.chmod(0o600)
    return str(path)


@pytest.fixture
def host() -> Iterator[MulticastHost]:
    host = MulticastHost()
    yield host
    host.close()


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> AgentClock:
    return AgentClock(monkeypatch)


@pytest.fixture
def run(capsys: pytest.CaptureFixture[str], key_file: str, clock: AgentClock) -> Run:
    """Return a function that runs the agent and returns (exit status, stdout, stderr)."""

    def run(*arguments: str) -> tuple[int, str, str]:
        changed = [key_file if word in ("key32", "keybad") else word for word in arguments]
        status = main(changed[0], changed[1:])
        captured_output = capsys.readouterr()
        return status, captured_output.out, captured_output.err

    return run


def xvm(host: MulticastHost, *arguments: str) -> tuple[str, ...]:
    """Return a fence_xvm command line that sends only on the loopback interface."""
    return "fence_xvm", "-k", "key32", "-I", "lo", "-p", str(host.port), *arguments
