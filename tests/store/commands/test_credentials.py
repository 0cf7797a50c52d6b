"""Which key `unisono auth credentials` signs with, and where its output goes."""

from pathlib import Path

import pytest

from unisono._os.linux.key_file import write_key_file
from unisono.engine.net.ust.authkeys import Authkey, Authkeys
from unisono.store.commands import credentials
from unisono.store.embedded.running_member import MemberKeyStore
from unisono.store.server.certificates import Authority
from unisono.store.server.keyring import Keyring

OLD, NEW, OTHER = (letter * 128 for letter in (b"x", b"y", b"z"))


def test_piped_credentials_have_the_members_active_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def check(key: bytes, file: str = "-") -> None:
        assert credentials.run(["web", "-o", file]) == 0
        output, messages = capsys.readouterr()
        assert output.startswith("-----BEGIN")
        assert output.endswith(Authority(key).certificate.decode())
        assert "web may read and write" in messages

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("UNISONO_MEMBER_DATA_DIR", "data")
    monkeypatch.setenv("UNISONO_KEY", OTHER.decode())
    check(OTHER)
    check(OTHER, "/dev/stdout")
    write_key_file(tmp_path / "key", OLD, replace=False)
    monkeypatch.setenv("UNISONO_MEMBER_KEY_FILE", "key")
    check(OLD)
    old, new = (Authkey.from_bytes(each, "") for each in (OLD, NEW))
    for keys, active in (Authkeys(old, new), OLD), (Authkeys(new, retired=(old.kid,)), NEW):
        MemberKeyStore(Keyring(OLD), tmp_path / "data").store(keys)
        check(active)
    assert (tmp_path / "key").read_bytes() == OLD
    assert sorted(each.name for each in tmp_path.iterdir()) == ["data", "key"]
    monkeypatch.delenv("UNISONO_MEMBER_KEY_FILE")
    check(OTHER)
    check(OTHER, "/dev/stdout")
