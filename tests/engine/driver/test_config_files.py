"""Tests that a reload reads the configuration the same way as start-up does."""

from pathlib import Path

import pytest

from tests.engine.config.texts import conf, node
from unisono._base.config.grammar import ConfigErrors
from unisono._daemon.host import SystemResolver
from unisono._daemon.instance import Instance
from unisono.engine.config.changes import ReadConfiguration, compare
from unisono.engine.driver.config_reloader import make_config_loader, read_configuration

LOG = "logging {\nlogfile: /no/such/directory/log\n}"


def put_key(path: Path, key: bytes) -> None:
    path.unlink(missing_ok=True)
    path.write_bytes(key)
    path.chmod(0o400)


def test_corosync_mode_defaults_to_knet_and_rereads_key(
    tmp_path: Path,
) -> None:
    file = tmp_path / "corosync.conf"
    text = conf("secauth: on\nkeyfile: authkey", node("127.0.0.1", 1))
    file.write_text(text.replace("transport: udpu\n", ""))
    read = make_config_loader(file, None, tmp_path, Instance(tmp_path / "state"), as_corosync=True)
    for key in (bytes(range(128)), bytes(range(5, 255)) * 20):
        put_key(tmp_path / "authkey", key)
        knet = read(ReadConfiguration(1)).settings.transport.knet
        assert knet is not None
        assert (knet.key_file, knet.secret) == (str(tmp_path / "authkey"), key[:4096])


def test_uidgid_directory_is_found_next_to_symlink(
    tmp_path: Path,
) -> None:
    for place, uid in (("here", 1001), ("there", 1002)):
        (tmp_path / place / "uidgid.d").mkdir(parents=True)
        (tmp_path / place / "uidgid.d" / "file").write_text(f"uidgid {{\n    uid: {uid}\n}}\n")
    (tmp_path / "there" / "file").write_text(conf("", node("127.0.0.1", 1)))
    link = tmp_path / "here" / "corosync.conf"
    link.symlink_to("../there/file")
    assert read_configuration(str(link))[0].settings.access.uids == {1001}


def test_setting_one_key_does_not_pick_up_other_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Meanwhile the file and the key have changed, and name resolution fails."""
    file = tmp_path / "corosync.conf"
    put_key(tmp_path / "authkey", bytes(128))
    nodes = node("here.example", 1) + node("there.example", 2)
    hosts = {"here.example": ["127.0.0.1"], "there.example": ["127.0.0.2"]}
    monkeypatch.setattr(SystemResolver, "resolve", lambda _self, name, _version: hosts[name])

    def write(token: int) -> None:
        file.write_text(conf(f"token: {token}\nsecauth: on\nkeyfile: authkey", nodes, LOG, "knet"))

    write(2000)
    read = make_config_loader(file, 1, tmp_path, Instance(tmp_path / "state"))
    running = read(ReadConfiguration(1)).settings
    write(9000)
    put_key(tmp_path / "authkey", bytes([1]) * 128)
    hosts.clear()
    written = read(ReadConfiguration(2, {"totem.join": "70"}, running))
    assert [item.directive for item in compare(running, written.settings).applied] == ["totem.join"]
    assert written.warnings == []
    with pytest.raises(ConfigErrors, match="does not exist"):
        read(ReadConfiguration(2, {"logging.to_logfile": "yes"}, running))
    hosts.update({"here.example": ["127.0.0.1"], "there.example": ["127.0.0.2"]})
    changes = compare(running, read(ReadConfiguration(3)).settings).applied
    assert {"totem.token", "totem.key"} < {item.directive for item in changes}
