"""Every text file that a user edits means the same, however an editor has saved it."""

import os
import subprocess
from collections.abc import Callable
from datetime import UTC, datetime
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from unisono._base.errors import ConfigError, UnisonoError
from unisono._base.limits import CONFIG_BYTES_MAX
from unisono._base.text import format_command
from unisono._os.linux.key_file import read_cluster_key, write_key_file
from unisono._os.text_file import read_text
from unisono.ais.daemon import main as aisd
from unisono.cli.admin.command import _read_revocations
from unisono.engine.commands import cmapctl
from unisono.engine.driver.config_reloader import read_configuration
from unisono.engine.driver.key_files import read_authkey
from unisono.fencing.daemon import config_file
from unisono.replication.takeover.sources import read_fence_agents
from unisono.store.client.url import format_url, resolve_url
from unisono.store.server.certificates import Authority, name_credentials
from unisono.store.wire.tls import load_credentials, read_expiry

RING = """totem {
version: 2
cluster_name: lab
transport: knet
}
nodelist {
node {
ring0_addr: 127.0.0.1
nodeid: 1
}
}
"""


def read_uidgid(path: Path) -> object:
    (main := path.parent.parent / "corosync.conf").write_text(RING)
    return read_configuration(str(main))[0].settings


def load_keys(path: Path) -> object:
    class Keys(dict[str, Any]):
        set = dict.__setitem__

    def refuse(text: str) -> int:
        raise UnisonoError(text)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cmapctl, "fail", refuse)
        cmapctl._load(cmapctl.parser().parse_args(["-p", str(path)]), keys := Keys())
    return {key: value.content for key, value in keys.items()}


FILES: dict[str, tuple[str, Callable[[Path], object]]] = {
    "corosync.conf": (RING, lambda path: read_configuration(str(path))[0].settings),
    "uidgid.d/app": ("uidgid {\nuid: 1234\n}\n", read_uidgid),
    "ais.conf": (
        "ais {\nversion: 1\nkey_file: key\n}\n",
        lambda path: aisd.read_configuration(path, path.parent).settings,
    ),
    "fence_virt.conf": (
        (
            'fence_virtd {\nlistener = "tcp";\nbackend = "null";\n}\n'
            'listeners { tcp { key_file = "key"; } }\nbackends { null { machines = "web1"; } }\n'
        ),
        lambda path: config_file.read_configuration(path, path.parent).settings,
    ),
    "agents": ("[one]\nagent=true\ncuts_power=yes\n", read_fence_agents),
    "keys": ("app.name str two words\napp.size u32 7 \n", load_keys),
    "revocations": ("web\ncron:1f\n", _read_revocations),
}


class Saved:
    def __init__(self, directory: Path, name: str) -> None:
        self.text, self._read = FILES[name]
        self.path = directory / name
        self.path.parent.mkdir(exist_ok=True)
        self.path.touch(0o600)
        write_key_file(directory / "key", bytes(range(256)), replace=False)

    def read(self, data: bytes | None = None) -> object:
        if data is not None:
            self.path.write_bytes(data)
        return self._read(self.path)


@pytest.fixture(params=FILES)
def file(request: pytest.FixtureRequest, tmp_path: Path) -> Saved:
    return Saved(tmp_path, request.param)


def test_byte_order_mark_changes_nothing(file: Saved) -> None:
    assert file.read(file.text.encode("utf-8-sig")) == file.read(file.text.encode())


@pytest.mark.parametrize("file", sorted(FILES.keys() - {"revocations"}), indirect=True)
def test_comment_may_be_in_latin_1(file: Saved) -> None:
    commented = f"# caf\xe9\x85\xa0x\n{file.text}".encode("latin-1")
    assert file.read(commented) == file.read(f"#\n{file.text}".encode())


def test_crlf_is_accepted_or_named(file: Saved) -> None:
    data = file.text.replace("\n", "\r\n").encode()
    if file.path.name == "fence_virt.conf":  # fence_virtd, to which one can return, misreads it
        with pytest.raises(UnisonoError, match="carriage return"):
            file.read(data)
    else:
        assert file.read(data) == file.read(file.text.encode())


@pytest.mark.parametrize("file", ["corosync.conf", "fence_virt.conf"], indirect=True)
def test_comment_does_not_swallow_lines_that_end_in_cr(file: Saved) -> None:
    with pytest.raises(UnisonoError, match="carriage return"):
        file.read(f"# one\r# two\n{file.text}".encode())


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-be"])
def test_utf_16_is_refused_with_the_cause(file: Saved, encoding: str) -> None:
    with pytest.raises(UnisonoError, match=r"\A.*UTF-8"):
        file.read(file.text.encode(encoding))


def test_large_file_is_neither_read_whole_nor_cut_short(file: Saved) -> None:
    file.path.write_text(file.text + "\n" * CONFIG_BYTES_MAX)
    os.truncate(file.path, 2**40)
    with pytest.raises((UnisonoError, OSError), match=r"too large|larger than"):
        file.read()


def test_file_may_be_as_large_as_its_limit(tmp_path: Path) -> None:
    (path := tmp_path / "file").write_text("a\r\n")
    assert read_text(path, 3) == "a\r\n"
    with pytest.raises(OSError, match="maximum 2 bytes"):
        read_text(path, 2)


def test_key_in_hexadecimal_may_be_saved_by_notepad(tmp_path: Path) -> None:
    write_key_file(tmp_path / "clean", b"ab" * 32, replace=False)
    write_key_file(tmp_path / "saved", f"{'ab' * 32}\r\n".encode("utf-8-sig"), replace=False)
    assert read_cluster_key(tmp_path / "saved") == read_cluster_key(tmp_path / "clean")


@pytest.mark.parametrize("read", [read_cluster_key, read_authkey])
def test_key_in_utf_16_is_told_from_a_binary_key(
    read: Callable[[Path], object], tmp_path: Path
) -> None:
    path = tmp_path / "key"
    for encoding, mark, end in product(["utf-16-le", "utf-16-be"], ["", "\ufeff"], ["", "\r\n"]):
        write_key_file(path, f"{mark}{'aB09' * 16}{end}".encode(encoding), replace=True)
        with pytest.raises(ConfigError, match="UTF-16: save it as UTF-8"):
            read(path)
    for key in b"\xff\xfe" + bytes(range(128)), bytes(128), b"ab" * 64, b"a\0" * 63 + b"\x80\0":
        write_key_file(path, key, replace=True)
        assert read(path) == key


def test_credentials_may_be_saved_by_notepad_and_a_huge_file_is_not_read(tmp_path: Path) -> None:
    expires = datetime(2040, 1, 1, tzinfo=UTC)
    text = Authority(bytes(128)).issue_client("web", expires).decode().replace("\n", "\r\n")
    (path := tmp_path / "web.pem").touch(0o600)
    path.write_bytes(text.encode("utf-8-sig"))
    load_credentials(path)
    assert read_expiry(path) == expires.timestamp()
    assert name_credentials(path, "web").startswith("web:")
    os.truncate(path, 2**40)
    assert read_expiry(path) == expires.timestamp()
    with pytest.raises(UnisonoError, match="not a credentials file"):
        load_credentials(path)


def test_path_that_is_not_utf_8_survives_in_a_url() -> None:
    address = "unix:/run/caf\udce9 1/socket"
    assert resolve_url(format_url([address]), {}).addresses == (address,)


def test_shell_reads_each_word_of_a_suggested_command_as_it_was() -> None:
    words = ["a b", "it's", "$HOME;`x`", "", "*", "a\n1\\n'", "\x1b[2J", "caf\udce9", "é\xa0"]
    command = format_command(r"printf '%s\0'", *words)
    assert command.isprintable()
    output = subprocess.run(["bash", "-c", command], capture_output=True, check=True).stdout
    assert [*map(os.fsdecode, output.split(b"\0")[:-1])] == words
