"""Tests for `unisono admin`. Procedures with several members are in test_disaster_recovery.py."""

import io
import json
import re
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.loopback import LOOP
from unisono import Dict, admin, blocking
from unisono._base.levels import Levels
from unisono._base.version import VERSION
from unisono.cli.admin import command
from unisono.replication.levels import LEVELS
from unisono.replication.storage import records
from unisono.store.server import member

LISTEN = f"{LOOP}.73.1:17473"
VALUE = {"bytes": b"\xff", "keys": {1: (2,)}, "nan": float("nan"), "text": "é\x1b\x9b\ud800"}
VALUE_AS_JSON = {
    "bytes": {"$base64": "/w=="},
    "keys": {"$items": [[1, {"$tuple": [2]}]]},
    "nan": {"$float": "nan"},
    "text": "é\x1b\x9b\ud800",
}


class Result(NamedTuple):
    status: int
    out: str
    err: str


Store = Callable[..., Result]


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture
def store(capsys: pytest.CaptureFixture[str]) -> Store:
    return lambda *words: Result(command.run([*map(str, words)]), *capsys.readouterr())


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def node(data_dir: Path) -> Iterator[blocking.Cluster]:
    with blocking.embedded("shop", listen=LISTEN, data_dir=data_dir) as node:
        node.open("orders", Dict).set("x", VALUE)
        yield node


def read_files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_quota_is_shown_and_changed(store: Store, node: blocking.Cluster, data_dir: Path) -> None:
    assert "of 1,024.0 MiB" in store("quota", data_dir).out
    store("quota", data_dir, "--set", 2**30)
    while json.loads(store("status", data_dir, "--json").out)["budget_bytes"] == 2**50:
        time.sleep(0.01)
    assert "volumes or memory limit them to" in store("quota", data_dir).out
    changed = json.loads(store("quota", data_dir, "--set", 2, "--json").out)
    assert changed.pop("budget_bytes") == changed["bytes_max"] == 2 * 2**20
    assert changed == node.admin.quota()._asdict()
    with pytest.raises(blocking.UsageError, match="the quota must be from"):
        node.admin.set_quota(5)
    assert "no member is running" in store("quota", data_dir.parent).err


@pytest.mark.long
def test_objects_are_listed_in_pages_and_deleted(
    store: Store, node: blocking.Cluster, data_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono.store.limits.OBJECT_PAGE_ROWS", 1)
    node.open("visits", blocking.Counter).add()
    node.open("tags", blocking.Set).add("a")
    sizes = [each["size"] for each in json.loads(store("objects", data_dir, "--json").out)]
    assert (len(sizes), sum(sizes)) == (3, node.admin.quota().used_bytes)
    assert store("delete-object", data_dir, "orders").status == 1
    assert store("delete-object", data_dir, "orders", "--yes").out == "Deleted 'orders'.\n"
    assert store("delete-object", data_dir, "tags", "--yes").status == 0
    assert (node.delete("visits"), node.admin.objects()) == (True, ())


@pytest.mark.long
def test_live_and_offline_inspection_agree(
    store: Store, node: blocking.Cluster, data_dir: Path, tmp_path: Path
) -> None:
    def inspect(path: Path, state: str) -> None:
        status = json.loads(store("status", path, "--json").out)
        assert status["is_live"] == status["is_available"] == (state == "present")
        (row,) = json.loads(store("members", path, "--json").out)
        assert (row["name"], row["role"], row["state"]) == (LISTEN, "voter", state)
        objects = json.loads(store("objects", path, "--json").out)
        assert [(each["name"], each["type_name"]) for each in objects] == [("orders", "Dict")]
        assert json.loads(store("show", path, "orders", "--json").out) == {"x": VALUE_AS_JSON}
        assert r'"é\u001b\x9b\ud800"' in store("show", path, "orders").out
        assert json.loads(store("verify", path, "--json").out)["is_intact"]
        assert store("show", path, "x") == (1, "", "unisono admin: there is no object named 'x'\n")

    inspect(data_dir, "present")
    assert "offline" in store("status", data_dir, "--offline").out
    assert json.loads(store("backup", data_dir, tmp_path / "backup", "--json").out)["is_live"]
    node.close()
    files = read_files(data_dir)
    inspect(data_dir, "unknown")
    inspect(tmp_path / "backup", "unknown")
    assert read_files(data_dir) == files


def test_every_name_that_a_client_can_create_is_shown_and_deleted(
    store: Store, node: blocking.Cluster, data_dir: Path
) -> None:
    for name in "a\xa0b", "a\tb\n", "-x", "x" * 1_024:
        node.open(name, Dict).set("key", 1)
        assert json.loads(store("show", "--json", "--", data_dir, name).out) == {"key": 1}
        assert store("delete-object", data_dir, "--yes", "--", name).status == 0
    assert [each.name for each in node.admin.objects()] == ["orders"]


@pytest.mark.parametrize(
    ("last_lines", "cause"),
    [
        (b"caf\xe9", "list:2: .*UTF-8"),
        (b"x" * 321, "list:2: .*320 bytes"),
        (b"\n".join(b"%d" % each for each in range(4_096)), "4097 entries"),
    ],
    ids=["encoding", "length", "count"],
)
def test_wrong_file_revokes_nothing(
    store: Store, node: blocking.Cluster, data_dir: Path, last_lines: bytes, cause: str
) -> None:
    (file := data_dir.with_name("list")).write_bytes(b"web\n" + last_lines)
    assert re.search(cause, store("revocations", data_dir, "--import", file).err)
    assert not node.admin.revocations()


@pytest.mark.long
def test_errors_are_one_line(
    store: Store, node: blocking.Cluster, data_dir: Path, tmp_path: Path
) -> None:
    backup, torn, empty = tmp_path / "backup", tmp_path / "torn", tmp_path / "empty"
    store("backup", data_dir, backup)
    torn.write_bytes(backup.read_bytes()[:-1])
    empty.mkdir()
    for words, message in [
        (("status", tmp_path / "missing"), "No such file"),
        (("objects", empty), "not a data directory"),
        (("verify", torn), "incomplete or damaged"),
        (("backup", data_dir, data_dir / "main.db"), "data directory"),
        (("backup", data_dir, tmp_path / "missing" / "backup"), "No such file"),
        (("restore", torn, empty, "--yes"), "incomplete or damaged"),
        (("restore", data_dir, empty, "--yes"), "not a backup"),
        (("restore", backup, data_dir, "--yes"), "not empty"),
        (("remove-member", data_dir, LISTEN), "the only voter"),
        (("add-member", empty, LISTEN), "no member is running"),
        (("force-new-cluster", data_dir, "--yes"), "is running"),
    ]:
        status, out, err = store(*words, "--json")
        assert (status, err) == (1, f"unisono admin: {json.loads(out)['error']}\n")
        assert message in err


@pytest.mark.long
def test_destructive_commands_need_confirmation(
    store: Store,
    node: blocking.Cluster,
    data_dir: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node.admin.backup(tmp_path / "backup")
    node.close()
    files = read_files(data_dir)
    commands = [
        ("force-new-cluster", data_dir),
        ("restore", "--new-key", tmp_path / "backup", tmp_path / "new"),
    ]
    for words in commands:
        for stdin in (io.StringIO("yes\n"), Terminal("y\n")):
            monkeypatch.setattr(sys, "stdin", stdin)
            status, _, err = store(*words)
            assert status == 1 and "are lost" in err and "not confirmed" in err
    assert read_files(data_dir) == files and not (tmp_path / "new").exists()
    for words in commands:
        monkeypatch.setattr(sys, "stdin", Terminal("yes\n"))
        assert store(*words).status == 0
        assert admin.inspect_store(words[-1]).status.cluster == ""


def test_damage_fails_verification(store: Store, node: blocking.Cluster, data_dir: Path) -> None:
    node.close()
    database = data_dir / "main.db"
    database.write_bytes(database.read_bytes().replace(b"orders", b"orderz"))
    status, out, _ = store("verify", data_dir, "--json")
    assert status == 1 and "damaged" in json.loads(out)["problems"][0]
    assert "damaged" in store("status", data_dir).out
    assert store("objects", data_dir).status == 1
    assert "--salvage" in store("force-new-cluster", data_dir, "--yes").err


@pytest.mark.long
def test_progress_is_shown_only_on_a_terminal(
    store: Store, node: blocking.Cluster, data_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert store("verify", data_dir).err == ""
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    assert json.loads(store("verify", data_dir, "--json").out)["is_intact"]
    assert "Verifying" in terminal.getvalue()


@pytest.mark.long
def test_level_is_shown_and_raised_after_confirmation(
    store: Store, node: blocking.Cluster, data_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    level = LEVELS.high
    assert json.loads(store("raise-level", data_dir, "--json").out)["level"] == level
    node.close()
    assert "no member is running" in store("raise-level", data_dir, "--yes").err
    monkeypatch.setattr(member, "LEVELS", Levels(level, level + 1))
    monkeypatch.setattr(records, "LEVELS", member.LEVELS)
    monkeypatch.setattr("unisono.store.client.remote.channel.LEVELS", member.LEVELS)
    with blocking.embedded("shop", listen=LISTEN, data_dir=data_dir) as upgraded:
        upgraded.ready()
        status = store("status", data_dir).out
        assert f"{level} (all members support {level + 1}: see" in status
        assert f"{VERSION} {member.LEVELS}" in " ".join(status.split())
        assert "--yes" in store("raise-level", data_dir).err
        assert upgraded.admin.store_status().level == level
        raised = json.loads(store("raise-level", data_dir, "--yes", "--json").out)
        assert raised == {"previous_level": level, "level": level + 1}
        assert upgraded.admin.raise_level().level == level + 1
