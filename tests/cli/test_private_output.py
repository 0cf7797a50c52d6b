"""Commands whose secrets or stored data the shell has redirected to a file."""

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.rigs.processes.members import MemberCluster, command
from unisono import blocking

SECRET = "s3cret"
COMMANDS = {
    "admin backup - --url {url}": SECRET,
    "admin backup {data} /dev/stdout": SECRET,
    "admin show sessions --url {url}": SECRET,
    "data get sessions cookie --url {url}": SECRET,
    "data get sessions --json --url {url}": SECRET,
    "data watch sessions --after {before} --count 1 --url {url}": SECRET,
    "data dead-letters list jobs --url {url}": SECRET,
    "data jobs list jobs --url {url}": SECRET,
    "data export sessions --url {url}": SECRET,
    "auth credentials web --key-file {key} --output -": "PRIVATE KEY",
}


@pytest.fixture(scope="module")
def names(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, object]]:
    with MemberCluster(directory := tmp_path_factory.mktemp("m"), 1) as cluster:
        cluster.start(0)
        with blocking.connect(url := cluster.sockets[0], timeout=60) as client:
            sessions = client.open("sessions", blocking.Dict[str, str])
            before = sessions.set("cookie", "")
            sessions.set("cookie", SECRET)
            jobs = client.open("jobs", blocking.Queue[str])
            jobs.put(SECRET, attempts=1)
            with suppress(KeyError), jobs.reserve():
                raise KeyError
            assert [*jobs.failed()]
        yield {"url": url, "data": directory / "0", "key": cluster.key_file, "before": before}


def redirect(line: str, names: dict[str, object], file: Path) -> tuple[int, str]:
    with file.open("wb") as output:
        file.chmod(0o664)
        result = command(*[word.format(**names) for word in line.split()], stdout=output)
    return result.returncode, result.stderr


@pytest.mark.parametrize("line", COMMANDS)
def test_file_becomes_private(names: dict[str, object], tmp_path: Path, line: str) -> None:
    status, errors = redirect(line, names, file := tmp_path / "output")
    assert status == 0, errors
    assert COMMANDS[line].encode() in file.read_bytes()
    assert stat.S_IMODE(file.stat().st_mode) == 0o600


@pytest.mark.parametrize("line", COMMANDS)
def test_file_of_another_owner_gets_nothing(
    names: dict[str, object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    def refuse(*_: int) -> None:
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(os, "fchmod", refuse)
    status, errors = redirect(line, names, file := tmp_path / "output")
    assert status and "mode 0664" in errors and "umask 077" in errors
    assert COMMANDS[line].encode() not in file.read_bytes()


def test_other_output_keeps_its_mode(names: dict[str, object], tmp_path: Path) -> None:
    assert redirect("admin objects --url {url}", names, file := tmp_path / "output")[0] == 0
    assert stat.S_IMODE(file.stat().st_mode) == 0o664
