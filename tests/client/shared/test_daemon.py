"""The member that the clients of a daemon start when the host has none."""

import os
import signal
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

import unisono
from unisono import blocking
from unisono._cli.local_cluster import await_members, make_daemons
from unisono._client.daemon_member import DaemonMember
from unisono._client.url import Url


def list_members(instance: Path) -> list[int]:
    return [int(each.read_text().split()[-1]) for each in instance.glob("daemon-*/member.lock")]


@pytest.fixture
def instance() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as directory:
        (daemon,) = make_daemons(Path(directory), 1)
        try:
            daemon.start()
            await_members([daemon])
            yield daemon.directory
        finally:
            for pid in list_members(daemon.directory):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            daemon.stop()


@pytest.mark.long
def test_first_use_starts_one_sealed_member(
    instance: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("UNISONO_KEY", "0123456789abcdef" * 4)
    with blocking.connect(instance, timeout=100) as first, first.group("orders"):
        with blocking.connect(instance, start=False) as passive, pytest.raises(unisono.Unavailable):
            passive.ready(0.05)
        assert not list_members(instance)
        assert first.open("visits", blocking.Counter).add() == 1
    monkeypatch.delenv("UNISONO_KEY")
    with blocking.connect(instance, start=False, timeout=100) as second:
        assert second.open("visits", blocking.Counter).add() == 2
    with pytest.raises(unisono.UnisonoError, match="key"), blocking.embedded(instance) as keyless:
        keyless.ready(100)
    assert len(list_members(instance)) == 1


@pytest.mark.long
def test_objects_on_a_temporary_member_cause_one_warning(
    instance: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with blocking.connect(instance, timeout=100) as cluster, cluster.lock("only"):
        assert "objects are lost" not in caplog.text
        cluster.open("a", blocking.Counter)
        cluster.open("b", blocking.Counter)
    assert caplog.text.count("objects are lost") == 1
    with blocking.connect(instance, timeout=100) as cluster:
        cluster.open("a", blocking.Counter).add()
    assert caplog.text.count("objects are lost") == 2


def test_supervised_member_is_not_replaced_while_it_restarts(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    member, socket = DaemonMember(Url(instance=str(tmp_path))), tmp_path / "member.sock"
    socket.touch()
    member.on_open()
    assert member.find() == f"unix:{socket}"
    socket.unlink()
    assert member.find() == f"unix:{socket}"
    assert not os.listdir(tmp_path)
    assert not caplog.text
