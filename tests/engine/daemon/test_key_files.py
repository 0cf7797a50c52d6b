"""Tests of key loading and validation, and that errors never reveal a key."""

import re
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from unisono._base import crypto
from unisono._base.crypto import derive
from unisono._base.errors import ConfigError
from unisono._base.ids import NodeId
from unisono._os.linux.key_file import next_path, previous_path
from unisono.engine.commands import keygen
from unisono.engine.config import security
from unisono.engine.config.settings import NodeSettings, SecureSettings, Settings, TransportSettings
from unisono.engine.driver.key_files import check_keys, load_keyring, load_static_keys
from unisono.engine.net.ust.noise import Handshake

KEY, NEXT, PREVIOUS = (bytes([number]) * 200 for number in b"aNP")
SHORT = b"tell-tale" * 5
NO_FILE = Path("/does/not/matter")


def put(path: Path, content: bytes, mode: int = 0o400) -> Path:
    path.write_bytes(content)
    path.chmod(mode)
    return path


@pytest.fixture
def secure(tmp_path: Path) -> SecureSettings:
    return SecureSettings(key_file=str(put(tmp_path / "authkey", KEY)))


def refusal(secure: SecureSettings, config: Path = NO_FILE) -> str:
    with pytest.raises(ConfigError) as caught:
        load_keyring(secure, "demo", config, single_node=False)
    assert "tell-tale" not in str(caught.value) + repr(caught.value)
    return str(caught.value)


# -- cluster key -----------------------------------------------------------------------------------


def test_keys_are_derived_from_key_file_and_cluster_name(
    secure: SecureSettings,
) -> None:
    ring = load_keyring(secure, "demo", NO_FILE, single_node=False)
    assert ring.active == derive(KEY, "demo")
    assert ring.active != derive(KEY, "other")
    assert (ring.next, ring.previous) == (None, None)


def test_next_and_previous_keys_are_loaded(
    secure: SecureSettings,
) -> None:
    path = Path(secure.key_file)
    put(next_path(path), NEXT)
    assert load_keyring(secure, "demo", NO_FILE, single_node=False).next == derive(NEXT, "demo")
    put(previous_path(path), PREVIOUS)
    ring = load_keyring(secure, "demo", NO_FILE, single_node=False)
    assert (ring.active, ring.next, ring.previous) == tuple(
        derive(raw, "demo") for raw in (KEY, NEXT, PREVIOUS)
    )
    assert sorted(each.name for each in path.parent.iterdir()) == [
        "authkey",
        "authkey.next",
        "authkey.previous",
    ]


def test_duplicate_next_key_is_ignored(
    secure: SecureSettings,
) -> None:
    put(next_path(Path(secure.key_file)), KEY)
    assert load_keyring(secure, "demo", NO_FILE, single_node=False).next is None


def test_missing_key_file_error_suggests_keygen(tmp_path: Path) -> None:
    path = tmp_path / "authkey"
    assert refusal(SecureSettings(key_file=str(path))) == (
        f"the key file {path} is missing: copy it from another node; if the cluster has none yet, "
        "run `unisono auth keygen` on one node and copy the file to all nodes"
    )


def test_inaccessible_file_error_includes_the_cause(tmp_path: Path) -> None:
    path = put(tmp_path / "file", b"") / "authkey"
    assert refusal(SecureSettings(key_file=str(path))) == (
        f"cannot read the key file {path}: Not a directory"
    )
    assert refusal(SecureSettings(key="x" * 128), path) == f"cannot stat {path}: Not a directory"


@pytest.mark.parametrize("name", ["authkey", "authkey.next", "authkey.previous"])
def test_readable_key_file_error_suggests_chmod(secure: SecureSettings, name: str) -> None:
    path = Path(secure.key_file).with_name(name)
    path.unlink(missing_ok=True)
    put(path, KEY, 0o440)
    assert f"run chmod 0400 {path}" in refusal(secure)


@pytest.mark.parametrize("name", ["authkey", "authkey.next", "authkey.previous"])
@pytest.mark.parametrize(
    ("content", "size"), [(SHORT, "45"), (b"", "0"), (b"tell-tale" * 456, "too many")]
)
def test_wrong_key_size_error_reveals_only_the_size(
    secure: SecureSettings, name: str, content: bytes, size: str
) -> None:
    path = Path(secure.key_file).with_name(name)
    path.unlink(missing_ok=True)
    put(path, content)
    assert refusal(secure) == f"the key file {path} has {size} bytes: expected 128 to 4096"


def test_inline_key_needs_no_key_file(tmp_path: Path) -> None:
    config = put(tmp_path / "corosync.conf", b"", 0o600)
    secure = SecureSettings(key_file=str(NO_FILE), key="é" * 64)
    ring = load_keyring(secure, "demo", config, single_node=False)
    assert ring.active == derive("é".encode() * 64, "demo")


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o644])
def test_inline_key_in_readable_configuration_is_refused(tmp_path: Path, mode: int) -> None:
    config = put(tmp_path / "corosync.conf", b"", mode)
    assert refusal(SecureSettings(key="tell-tale" * 20), config) == (
        f"{config} contains totem.key and is readable by other users (mode {mode:04o}): "
        f"run chmod 0600 {config}"
    )


def test_keyring_repr_shows_only_fingerprints(secure: SecureSettings) -> None:
    ring = load_keyring(secure, "demo", NO_FILE, single_node=False)
    shown = repr(ring)
    assert repr(ring.active.kid) in shown
    for secret in (ring.active.psk, ring.active.mac1, ring.active.cookie, KEY[:4]):
        assert repr(secret)[2:-1] not in shown


def test_configuration_and_crypto_agree_on_key_sizes() -> None:
    assert security.KEY_BYTES_MIN == crypto.AUTHKEY_BYTES_MIN
    assert security.KEY_BYTES_MAX == crypto.AUTHKEY_BYTES_MAX
    assert security.PUBLIC_KEY_BYTES == crypto.KEY_BYTES


# -- per-node keys ---------------------------------------------------------------------------------

SECRETS = {NodeId(1): b"1" * 32, NodeId(2): b"2" * 32, NodeId(3): b"3" * 32}


def public(secret: bytes) -> bytes:
    return X25519PrivateKey.from_private_bytes(secret).public_key().public_bytes_raw()


NODES = [
    NodeSettings(node, str(node), ("",), public_key=public(secret))
    for node, secret in SECRETS.items()
]


@pytest.fixture
def level_2(secure: SecureSettings, tmp_path: Path) -> SecureSettings:
    path = put(tmp_path / "private", SECRETS[NodeId(1)])
    return replace(secure, private_key_file=str(path))


def test_no_static_keys_without_a_private_key_file(secure: SecureSettings) -> None:
    assert load_static_keys(secure, NODES, NodeId(1)) == {}


def test_static_keys_of_two_nodes_complete_a_handshake(
    level_2: SecureSettings, tmp_path: Path
) -> None:
    mine = load_static_keys(level_2, NODES, NodeId(1))
    assert set(mine) == {2, 3}
    other = replace(level_2, private_key_file=str(put(tmp_path / "p2", SECRETS[NodeId(2)])))
    theirs = load_static_keys(other, NODES, NodeId(2))
    psk = bytes(32)
    first = Handshake(initiator=True, psk=psk, prologue=b"", static_keys=mine[NodeId(2)])
    second = Handshake(initiator=False, psk=psk, prologue=b"", static_keys=theirs[NodeId(1)])
    assert second.read(first.write(b"e" * 32, b"hello")) == b"hello"
    assert "1111" not in repr(mine)


def test_mismatched_public_key_error_shows_the_correct_one(
    level_2: SecureSettings,
) -> None:
    with pytest.raises(ConfigError) as caught:
        load_static_keys(level_2, NODES, NodeId(2))
    assert str(caught.value) == (
        "nodelist.node.ust_pubkey of node 2 does not match the private key in "
        f"{level_2.private_key_file}: "
        f"expected {security.encode_public_key(public(SECRETS[NodeId(1)]))}"
    )


@pytest.mark.parametrize("point", [bytes(32), b"\1" + bytes(31)])
def test_low_order_public_key_is_refused(level_2: SecureSettings, point: bytes) -> None:
    nodes = [*NODES[:2], replace(NODES[2], public_key=point)]
    with pytest.raises(ConfigError, match="ust_pubkey of node 3 is not a valid public key"):
        load_static_keys(level_2, nodes, NodeId(1))


@pytest.mark.parametrize(
    ("content", "mode", "error"),
    [
        (b"tell-tale" * 3, 0o400, "expected exactly 32 bytes"),
        (b"tell-tale" * 4, 0o400, "expected exactly 32 bytes"),
        (b"1" * 32, 0o404, "run chmod 0400"),
        (None, 0, "private is missing: run `unisono auth keygen --node` on this node"),
    ],
)
def test_invalid_private_key_error_explains_the_problem(
    level_2: SecureSettings, content: bytes | None, mode: int, error: str
) -> None:
    path = Path(level_2.private_key_file)
    path.unlink()
    if content is not None:
        put(path, content, mode)
    with pytest.raises(ConfigError, match=re.escape(error)) as caught:
        load_static_keys(level_2, NODES, NodeId(1))
    assert "tell-tale" not in str(caught.value)


def test_check_keys_reports_every_error(level_2: SecureSettings) -> None:
    settings = Settings(NodeId(1), tuple(NODES), TransportSettings("ust", "", secure=level_2))
    assert check_keys(settings, NO_FILE) == []
    for path in (level_2.key_file, level_2.private_key_file):
        Path(path).chmod(0o444)
    errors = check_keys(settings, NO_FILE)
    assert len(errors) == 2
    assert all("run chmod 0400" in error for error in errors)
    plain = replace(settings, transport=TransportSettings("udpu", ""))
    assert check_keys(plain, NO_FILE) == []


# -- unisonod -t -----------------------------------------------------------------------------------


def secured(host, *lines: str) -> None:
    text = host.config.read_text().replace("transport: udpu", "\n".join(lines))
    host.config.write_text(text)


def test_config_check_accepts_valid_key_files(host, tmp_path) -> None:
    path = put(tmp_path / "authkey", KEY)
    secured(host, f"keyfile: {path}")
    result = host.run("-t")
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout.startswith(f"{host.config}: configuration is valid\ntransport ust: ")


def test_config_check_reports_a_missing_key_file(host, tmp_path) -> None:
    secured(host, f"keyfile: {tmp_path}/none")
    result = host.run("-t")
    assert result.returncode == 1
    assert result.stdout == ""
    assert result.stderr.startswith(
        f"unisonod: the key file {tmp_path}/none is missing: copy it from"
    )


def test_config_check_rejects_a_world_readable_inline_key(host) -> None:
    secured(host, "transport: ust", "key: " + "tell-tale" * 20)
    host.config.chmod(0o644)
    result = host.run("-t")
    assert result.returncode == 1
    assert f"run chmod 0600 {host.config}" in result.stderr
    assert "tell-tale" not in result.stderr + result.stdout
    host.config.chmod(0o600)
    assert host.run("-t").returncode == 0


def test_config_check_accepts_node_keys_from_keygen(host, tmp_path, capsys) -> None:
    authkey, private = tmp_path / "authkey", tmp_path / "private"
    assert keygen.run(["-k", str(authkey)]) == 0
    assert keygen.run(["--node", "-k", str(private)]) == 0
    [line] = re.findall("ust_pubkey: .*", capsys.readouterr().out)
    other = f"ust_pubkey: {public(b'2' * 32).hex()}"
    secured(host, f"keyfile: {authkey}\nust_private_key_file: {private}")
    text = host.config.read_text()
    text = text.replace("nodeid: 1\n", f"nodeid: 1\n{line}\n")
    host.config.write_text(text.replace("nodeid: 2\n", f"nodeid: 2\n{other}\n"))
    result = host.run("-t")
    assert (result.returncode, result.stderr) == (0, "")


def test_single_node_without_key_file_gets_an_ephemeral_key(
    tmp_path: Path,
) -> None:
    secure = SecureSettings(key_file=str(tmp_path / "authkey"))
    first = load_keyring(secure, "demo", NO_FILE, single_node=True)
    assert first.active.kid != load_keyring(secure, "demo", NO_FILE, single_node=True).active.kid
    with pytest.raises(ConfigError, match="unisono auth keygen"):
        load_keyring(secure, "demo", NO_FILE, single_node=False)
