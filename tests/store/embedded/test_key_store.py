"""Which keys a member starts with after a rotation."""

from itertools import count
from pathlib import Path
from typing import Any

import pytest

from unisono._os.linux import key_file
from unisono._os.linux.files import write_atomically
from unisono.engine.net.ust.authkeys import Authkey, Authkeys
from unisono.replication.store import open_store
from unisono.store.embedded.running_member import MemberKeyStore
from unisono.store.server.keyring import Keyring

OLD, NEW, OTHER = (Authkey.from_bytes(bytes([number]) * 128, "") for number in range(3))
STEPS = Authkeys(OLD, NEW), Authkeys(NEW, None, OLD), Authkeys(NEW, retired=(OLD.kid,))


def start(source: Path | bytes, data_dir: Path | None) -> MemberKeyStore:
    return MemberKeyStore(Keyring(source), data_dir)


def test_saved_keys_apply_unless_the_configured_key_is_unrelated(tmp_path: Path) -> None:
    """The last step stands for so many rotations that the first key is no longer listed."""
    for keys in (*STEPS, Authkeys(NEW)):
        start(OLD.raw, tmp_path).store(keys)
        assert start(OLD.raw, tmp_path).keys == start(NEW.raw, tmp_path).keys == keys
        assert start(OTHER.raw, tmp_path).keys == Authkeys(OTHER)


def test_key_file_is_updated_unless_it_is_a_link(tmp_path: Path) -> None:
    file, link = tmp_path / "key", tmp_path / "link"
    key_file.write_key_file(file, OLD.raw, replace=False)
    link.symlink_to(file)
    start(link, tmp_path / "data").store(STEPS[-1])
    assert link.read_bytes() == OLD.raw
    assert start(file, tmp_path / "data").keys == start(file, None).keys == STEPS[-1]


def test_crash_leaves_the_keys_of_either_step(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write(*arguments: Any, **options: Any) -> None:
        budget.pop()
        write_atomically(*arguments, **options, sync=False)

    monkeypatch.setattr(key_file, "write_atomically", write)
    for before, after in zip((Authkeys(OLD), *STEPS), STEPS, strict=False):
        for writes in count():
            budget = [None] * writes
            try:
                start(OLD.raw, tmp_path).store(after)
            except IndexError:
                assert start(OLD.raw, tmp_path).keys in (before, after)
            else:
                break


async def test_new_member_may_receive_keys_before_it_has_data(tmp_path: Path) -> None:
    start(OLD.raw, tmp_path / "data").store(STEPS[0])
    store = open_store(tmp_path / "data", b"unisono/default")
    await store.open()
    await store.close()


def test_key_that_is_replaced_without_a_rotation_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    keyring, (first, second, third) = Keyring(), (bytes([each]) * 256 for each in range(3))
    keyring.update({"active": first})
    keyring.update({"active": second, "previous": first})
    keyring.update({"active": second})
    assert not caplog.text
    keyring.update({"active": third})
    assert f"{keyring.identify(second)} was replaced" in caplog.text
