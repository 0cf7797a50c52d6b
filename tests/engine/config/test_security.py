"""Tests for ciphers, the cluster key and public keys, and that secrets never leak."""

import base64

import pytest

from tests.engine.config.texts import HOST, RESOLVER, conf, errors_of, node, read
from tests.support.cases import in_one_test
from unisono._base.config.grammar import Diagnostics, parse
from unisono.engine.config import ConfigErrors, load
from unisono.engine.config.key_map import read_key_map
from unisono.engine.config.security import decode_public_key, encode_public_key
from unisono.engine.config.settings import SecureSettings

ONE, TWO = bytes(range(32)), bytes(range(1, 33))
SECRET = "correct-horse-battery-staple" * 6


def load_ust(totem: str = "", nodes: str = "", environ: dict[str, str] | None = None):
    text = conf(totem, nodes, transport="ust")
    secure = load(text, "f", [], RESOLVER, HOST, environ=environ).settings.transport.secure
    assert isinstance(secure, SecureSettings)
    return secure


def ust_errors(totem: str = "", nodes: str = "") -> list[str]:
    return errors_of(conf(totem, nodes, transport="ust"))


# -- crypto ----------------------------------------------------------------------------------------


@in_one_test(
    ("totem", "cipher"),
    [
        ("", "aes256"),
        ("crypto_cipher: aes256\ncrypto_hash: sha256", "aes256"),
        ("crypto_cipher: chacha20", "chacha20"),
        ("secauth: on", "aes256"),
        ("secauth: on\ncrypto_cipher: chacha20", "chacha20"),
        ("secauth: off\ncrypto_cipher: aes256", "aes256"),  # crypto_* overrides secauth
    ],
)
def test_supported_cipher_is_used_without_warning(totem: str, cipher: str) -> None:
    loaded = read(conf(totem, transport="ust"))
    assert loaded.warnings == []
    assert loaded.settings.transport.secure is not None
    assert loaded.settings.transport.secure.cipher == cipher


@pytest.mark.parametrize(
    ("totem", "errors"),
    [
        (
            "crypto_cipher: none",
            [
                (
                    "f:4: totem.crypto_cipher: found none, but transport ust is always encrypted; "
                    "allowed: aes256, chacha20; use `transport: udpu` to disable encryption"
                )
            ],
        ),
        (
            "crypto_hash: none",
            [
                (
                    "f:4: totem.crypto_hash: found none, but transport ust is always encrypted; "
                    "allowed: sha256; use `transport: udpu` to disable encryption"
                )
            ],
        ),
        (
            "secauth: off",
            [
                (
                    "f:4: totem.secauth: found off, but transport ust is always encrypted; "
                    "allowed: on; use `transport: udpu` to disable encryption"
                )
            ],
        ),
        (
            "crypto_cipher: aes128",
            [
                (
                    "f:4: totem.crypto_cipher: found aes128; allowed with transport ust: "
                    "aes256, chacha20"
                )
            ],
        ),
        (
            "crypto_cipher: aes192",
            [
                (
                    "f:4: totem.crypto_cipher: found aes192; allowed with transport ust: "
                    "aes256, chacha20"
                )
            ],
        ),
    ],
)
def test_weaker_crypto_is_rejected_with_remedy(totem: str, errors: list[str]) -> None:
    assert ust_errors(totem) == errors


@pytest.mark.parametrize("line", ["crypto_hash: sha512", "crypto_hash: md5", "crypto_model: nss"])
def test_ignored_crypto_option_warns(line: str) -> None:
    [warning] = read(conf(line, transport="ust")).warnings
    assert warning.startswith(f"f:4: totem.{line.partition(':')[0]}: ignored by transport ust")


def test_non_utf8_cluster_name_is_rejected() -> None:
    text = conf("cluster_name: rog\udce9", transport="ust")
    [error] = errors_of(text)
    assert error == (
        "f:4: totem.cluster_name: rog\\udce9 is not valid UTF-8, which transport ust requires"
    )
    assert not errors_of(text.replace("\udce9", "é"))


# -- cluster key -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("totem", "environ", "key_file", "key"),
    [
        ("", {}, "/etc/corosync/authkey", ""),
        ("", {"COROSYNC_TOTEM_AUTHKEY_FILE": "/e"}, "/e", ""),
        ("keyfile: /k", {"COROSYNC_TOTEM_AUTHKEY_FILE": "/e"}, "/k", ""),
        (f"key: {SECRET}\nkeyfile: /k", {}, "/k", ""),
        (f"key: {SECRET}", {"COROSYNC_TOTEM_AUTHKEY_FILE": "/e"}, "/e", SECRET),
    ],
)
def test_key_source_precedence(
    totem: str, environ: dict[str, str], key_file: str, key: str
) -> None:
    secure = load_ust(totem, environ=environ)
    assert (secure.key_file, secure.key) == (key_file, key)


@pytest.mark.parametrize(
    ("totem", "transport", "is_reported"),
    [
        ("", "ust", True),
        (f"key: {SECRET}", "ust", False),
        ("", "udpu", False),
    ],
)
def test_key_file_path_is_reported_only_if_used(
    totem: str, transport: str, is_reported: bool
) -> None:
    paths = [str(item) for item in read(conf(totem, transport=transport)).paths]
    assert ("key file: /etc/corosync/authkey (default)" in paths) is is_reported


@pytest.mark.parametrize("size", [0, 1, 127])
def test_short_key_error_reports_size(size: int) -> None:
    text = "@" * size
    assert ust_errors(f"key: {text}") == [f"f:4: totem.key: found {size} bytes; allowed: 128..4096"]


def test_settings_repr_hides_key() -> None:
    loaded = read(conf(f"key: {SECRET}", transport="ust"))
    assert loaded.settings.transport.secure is not None
    assert loaded.settings.transport.secure.key == SECRET
    assert SECRET[:8] not in repr(loaded)


def test_parsed_file_repr_hides_key() -> None:
    parsed = parse(conf(f"key: {SECRET}"), "f")
    keys = read_key_map(parsed, Diagnostics("f"))
    assert keys.section("totem").text("key") == SECRET
    assert SECRET[:8] not in repr(list(parsed.entries)) + repr(keys.blocks)


@pytest.mark.parametrize(
    "line",
    [
        "key: {}x{{y",
        "key:{{{}",
        "key:{{= {}",
        "key {{ {} }}",
        "key = {}",
        "key {}",
        "key={}",
        "key {}: x",
        "key: {} }}",
        "key: {}" + "y" * 400,
        "key: \0{}",
        "keys: {}",
        "KEY: {}",
        "  key: {}\n}}\ntotem {{\nkey: short",
    ],
)
@pytest.mark.parametrize("transport", ["ust", "udpu"])
def test_malformed_key_line_is_never_quoted(line: str, transport: str) -> None:
    text = conf(line.format(SECRET[:140]), transport=transport)
    try:
        messages = read(text).warnings
    except ConfigErrors as caught_error:
        messages = [*caught_error.errors, str(caught_error), repr(caught_error)]
    assert SECRET[:6] not in "\n".join(messages)


def test_section_named_key_is_parsed_as_section() -> None:
    [warning] = read(conf("key {\n}", transport="ust")).warnings
    assert warning.startswith("f:4: totem.key: unknown section is ignored")


# -- per-node key pairs ----------------------------------------------------------------------------


def pair(first: str, second: str) -> str:
    return node("192.0.2.1", 1, first) + node("192.0.2.2", 2, second)


@pytest.mark.parametrize("encode", [bytes.hex, encode_public_key, lambda key: key.hex().upper()])
def test_public_keys_enable_private_key_file(encode) -> None:
    nodes = pair(f"ust_pubkey: {encode(ONE)}", f"ust_pubkey: {encode(TWO)}")
    settings = read(conf("", nodes, transport="ust")).settings
    assert [item.public_key for item in settings.nodes] == [ONE, TWO]
    assert settings.transport.secure is not None
    assert settings.transport.secure.private_key_file == "/etc/corosync/ust_private_key"
    assert load_ust("ust_private_key_file: /p", nodes).private_key_file == "/p"


def test_no_private_key_file_without_public_keys() -> None:
    assert load_ust().private_key_file == ""


VALID_KEY = encode_public_key(TWO)


@pytest.mark.parametrize(
    ("totem", "nodes", "error"),
    [
        (
            "",
            pair("", f"ust_pubkey: {VALID_KEY}"),
            "f:7: nodelist.node.ust_pubkey: not set for this node, but set at f:14",
        ),
        (
            "",
            pair(f"ust_pubkey: {VALID_KEY}", f"ust_pubkey: {TWO.hex()}"),
            "f:15: nodelist.node.ust_pubkey: duplicate public key (first used at f:10)",
        ),
        (
            "ust_private_key_file: /p",
            "",
            "f:4: totem.ust_private_key_file: requires a ust_pubkey for every node",
        ),
        ("", node("192.0.2.1", 1, "ust_pubkey:"), 'f:10: nodelist.node.ust_pubkey: found ""; allo'),
        (
            "",
            node("192.0.2.1", 1, f"ust_pubkey: {VALID_KEY[:-4]}"),
            (
                f"f:10: nodelist.node.ust_pubkey: found {VALID_KEY[:-4]}; allowed: 32 bytes in "
                "base64 or"
            ),
        ),
    ],
)
def test_invalid_public_keys_report_location(totem: str, nodes: str, error: str) -> None:
    [line] = ust_errors(totem, nodes)
    assert line.startswith(error)


@in_one_test(
    "text",
    [
        "",
        "x",
        "0" * 63,
        "0" * 63 + "g",
        "é" * 44,
        "é" * 64,
        VALID_KEY + "A",
        VALID_KEY[:20] + "!" + VALID_KEY[21:],
        base64.b64encode(bytes(33)).decode(),
    ],
)
def test_malformed_public_key_decodes_to_none(text: str) -> None:
    assert decode_public_key(text) is None


def test_public_key_padding_is_optional() -> None:
    assert decode_public_key(VALID_KEY.rstrip("=")) == TWO
