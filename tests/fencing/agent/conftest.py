"""The agent, called as a function, and a host on the loopback interface."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeAlias

import pytest

from tests.fencing.agent.clock import AgentClock
from tests.fencing.agent.host import KEY, MulticastHost
from unisono._fencing.agent.main import main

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
    """Call an agent by its name; exit status, standard output and standard error."""

    def run(*words: str) -> tuple[int, str, str]:
        changed = [key_file if word in ("key32", "keybad") else word for word in words]
        status = main(changed[0], changed[1:])
        said = capsys.readouterr()
        return status, said.out, said.err

    return run


def xvm(host: MulticastHost, *words: str) -> tuple[str, ...]:
    """fence_xvm, so that nothing leaves the machine."""
    return "fence_xvm", "-k", "key32", "-I", "lo", "-p", str(host.port), *words
