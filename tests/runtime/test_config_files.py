"""The configuration is read again as it was read at the start."""

from pathlib import Path

import pytest

from tests.base.config.texts import conf, node
from unisono._base.config.changes import compare
from unisono._base.config.diagnostics import ConfigErrors
from unisono._base.config.reload_interface import ReadConfiguration
from unisono._engine.driver.config_files import make_config_loader, read_configuration
from unisono._runtime.host import SystemResolver
from unisono._runtime.instance import Instance

LOG = "logging {\nlogfile: /no/such/directory/log\n}"


def put_key(path: Path, key: bytes) -> None:
    path.unlink(missing_ok=True)
    path.write_bytes(key)
    path.chmod(0o400)


def test_reader_when_started_as_corosync_then_it_reads_knet_and_the_key_that_is_there_now(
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


def test_users_when_the_configuration_is_a_link_then_those_beside_the_link_may_connect(
    tmp_path: Path,
) -> None:
    for place, uid in (("here", 1001), ("there", 1002)):
        (tmp_path / place / "uidgid.d").mkdir(parents=True)
        (tmp_path / place / "uidgid.d" / "file").write_text(f"uidgid {{\n    uid: {uid}\n}}\n")
    (tmp_path / "there" / "file").write_text(conf("", node("127.0.0.1", 1)))
    link = tmp_path / "here" / "corosync.conf"
    link.symlink_to("../there/file")
    assert read_configuration(str(link))[0].settings.access.uids == {1001}


def test_reader_when_a_client_sets_a_key_then_what_else_has_changed_waits_for_a_reload(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The file was edited, the key file is another, and no name server answers."""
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
    assert [each.directive for each in compare(running, written.settings).applied] == ["totem.join"]
    assert written.warnings == []
    with pytest.raises(ConfigErrors, match="does not exist"):
        read(ReadConfiguration(2, {"logging.to_logfile": "yes"}, running))
    hosts.update({"here.example": ["127.0.0.1"], "there.example": ["127.0.0.2"]})
    changes = compare(running, read(ReadConfiguration(3)).settings).applied
    assert {"totem.token", "totem.key"} < {each.directive for each in changes}
