"""Transport knet: when a file means it, and what its keys come to."""

import sys
from pathlib import Path

import pytest

from tests.base.config.hosts import StaticHost
from tests.base.config.texts import HOST, NAMES, conf, errors_of, node, read
from tests.support.cases import in_one_test
from unisono._base.config import Loaded, load
from unisono._base.config.settings import KnetSettings, LinkSettings
from unisono._base.ids import MS
from unisono._base.limits import KNET_FRAME_BYTES_MAX
from unisono._base.wire.compression import MODELS, compress, decompress
from unisono._engine.net.links.link_config import Compression, make_link_config

DATA = Path(__file__).with_name("data")
WIDE = StaticHost(("x",), ("127.0.0.1/8", "192.0.2.1/24", "198.51.100.1/24", "2001:db8::1/64"))
PLAIN = conf().replace("transport: udpu\n", "")
KEY = "k" * 128


def link(*lines: str) -> str:
    return "interface {\n" + "\n".join(lines) + "\n}"


def pair(first: str, second: str) -> str:
    return node("192.0.2.1", 1, first) + node("192.0.2.2", 2, second)


def load_file(name: str, *, as_corosync: bool = False) -> Loaded:
    text = (DATA / f"{name}-corosync.conf").read_text()
    host = StaticHost(("node1",), ("127.0.0.1/8", "192.0.2.1/24"))
    return load(text, "f", [], NAMES, host, as_corosync=as_corosync)


def knet_of(loaded: Loaded) -> KnetSettings:
    knet = loaded.settings.transport.knet
    assert knet is not None
    assert loaded.settings.transport.secure is None
    return knet


# -- which transport a file means ------------------------------------------------------------------


@in_one_test(
    ("totem", "nodes", "kind", "reason"),
    [
        ("", "", "ust", "no totem.transport"),
        ("token: 1000\n" + link("mcastport: 6000"), "", "ust", "no totem.transport"),
        ("crypto_cipher: aes256\ncrypto_hash: sha256", "", "ust", "no totem.transport"),
        ("transport: knet", "", "knet", "totem.transport"),
        ("transport: ust\nlink_mode: rr", "", "ust", "totem.transport"),
        ("ip_version: ipv4", "", "knet", "no totem.transport, but totem.ip_version"),
        ("link_mode: passive", "", "knet", "no totem.transport, but totem.link_mode"),
        ("knet_mtu: 1400", "", "knet", "no totem.transport, but totem.knet_mtu"),
        (
            link("knet_link_priority: 2"),
            "",
            "knet",
            "no totem.transport, but totem.interface.knet_link_priority",
        ),
        (
            "link_mode: rr\ncrypto_cipher: chacha20",
            "",
            "ust",
            "no totem.transport, but totem.crypto_cipher: chacha20",
        ),
        (
            "link_mode: rr",
            node("192.0.2.1", 1, "ust_pubkey: " + "ab" * 32),
            "ust",
            "no totem.transport, but nodelist.node.ust_pubkey",
        ),
    ],
)
def test_transport_when_it_is_not_written_then_the_other_keys_say_which(
    totem: str, nodes: str, kind: str, reason: str
) -> None:
    text = conf(totem, nodes).replace("transport: udpu\n", "")
    transport = read(text).settings.transport
    assert (transport.kind, transport.reason) == (kind, reason)


def test_transport_when_started_as_corosync_then_a_file_without_one_means_knet() -> None:
    transport = load(PLAIN, "f", [], NAMES, HOST, as_corosync=True).settings.transport
    assert (transport.kind, transport.reason) == (
        "knet",
        "no totem.transport, and started as corosync",
    )
    given = load(conf(), "f", [], NAMES, HOST, as_corosync=True).settings.transport
    assert given.kind == "udpu"


@pytest.mark.parametrize(
    ("name", "crypto"),
    [
        ("pcs", ("aes256", "sha256")),
        ("proxmox", ("aes256", "sha256")),
        ("crmsh", ("aes256", "sha1")),
    ],
)
def test_file_when_a_tool_of_corosync_wrote_it_then_it_works_as_written(
    name: str, crypto: tuple[str, str]
) -> None:
    loaded = load_file(name)
    knet = knet_of(loaded)
    assert (knet.cipher, knet.hash) == crypto
    assert knet.needs_key
    assert [link.port for link in knet.links] == [5405]
    about_knet = [line for line in loaded.warnings if "totem.transport: knet" in line]
    assert len(about_knet) == 1
    others = [line for line in loaded.warnings if line not in about_knet]
    assert all("obsolete" in line for line in others), others


def test_debians_default_file_when_started_as_corosync_then_it_is_knet_in_clear() -> None:
    assert load_file("debian").settings.transport.kind == "ust"
    loaded = load_file("debian", as_corosync=True)
    assert not knet_of(loaded).needs_key
    assert any("has no authentication" in line for line in loaded.warnings)


# -- crypto ----------------------------------------------------------------------------------------


@in_one_test(
    ("totem", "cipher", "digest"),
    [
        ("", "none", "none"),
        ("secauth: off", "none", "none"),
        ("secauth: on", "aes256", "sha256"),
        ("secauth: on\ncrypto_hash: sha512", "aes256", "sha512"),
        ("secauth: on\ncrypto_cipher: none", "none", "sha256"),
        ("crypto_hash: sha1", "none", "sha1"),
        ("crypto_cipher: aes128\ncrypto_hash: md5", "aes128", "md5"),
    ],
)
def test_crypto_when_read_then_it_is_corosyncs(totem: str, cipher: str, digest: str) -> None:
    knet = knet_of(read(conf(totem, transport="knet")))
    assert (knet.cipher, knet.hash) == (cipher, digest)


@pytest.mark.parametrize(
    ("totem", "warning"),
    [
        ("", "knet without crypto_cipher and crypto_hash has no authentication: any host that can"),
        ("crypto_hash: sha1", "everybody on the network can read them, and who records packets"),
        (
            "secauth: on",
            "who records packets can send them again; between Unisono nodes, `transport",
        ),
    ],
)
def test_knet_when_it_leaves_something_open_then_one_warning_says_what(
    totem: str, warning: str
) -> None:
    [found] = read(conf(totem, transport="knet")).warnings
    assert found.startswith("f:3: totem.transport: ")
    assert warning in found


@pytest.mark.parametrize("key", ["", "a" * 127, "a" * 4097])
def test_key_when_it_has_a_wrong_size_then_it_is_refused(key: str) -> None:
    [error] = errors_of(conf(f"secauth: on\nkey: {key}", transport="knet"))
    assert "totem.key: found" in error or "Line too long" in error or "510" in error


# -- links and times -------------------------------------------------------------------------------


def test_links_when_there_are_two_then_each_has_its_port_and_corosyncs_heartbeat() -> None:
    nodes = pair("name: a\nring1_addr: 198.51.100.1", "name: b\nring1_addr: 198.51.100.2")
    totem = "token: 1650\n" + link("linknumber: 1", "knet_link_priority: 9")
    loaded = read(conf(totem, nodes, transport="knet"), WIDE)
    beat = {"ping_interval_ns": 412 * MS, "ping_timeout_ns": 825 * MS, "idle_interval_ns": 825 * MS}
    assert knet_of(loaded).links == (
        LinkSettings(0, 5405, 1, **beat),
        LinkSettings(1, 5406, 9, **beat),
    )


def test_constants_when_given_then_they_are_in_the_settings() -> None:
    totem = (
        "link_mode: active\nknet_mtu: 1400\nknet_compression_model: zlib\n"
        "knet_compression_threshold: 200\nknet_compression_level: 3"
    )
    loaded = read(conf(totem, transport="knet"))
    knet = knet_of(loaded)
    assert (knet.link_mode, knet.mtu_bytes) == ("active", 1400)
    assert make_link_config(loaded.settings).compression == Compression("zlib", 200, 3)


@pytest.mark.parametrize(
    ("totem", "expected"), [("", KNET_FRAME_BYTES_MAX), ("netmtu: 65536", 65_536)]
)
def test_datagrams_of_the_ring_when_over_knet_then_they_are_cut_on_the_way(
    totem: str, expected: int
) -> None:
    assert read(conf(totem, transport="knet")).settings.ring.net_mtu_bytes == expected


@in_one_test(
    ("totem", "nodes", "error"),
    [
        (
            "crypto_cipher: aes128",
            "",
            "f:1: totem.crypto_hash: found none; allowed with crypto_cipher aes128: md5",
        ),
        (
            "crypto_cipher: chacha20\ncrypto_hash: sha256",
            "",
            "f:4: totem.crypto_cipher: found chacha20; allowed with transport knet: none, aes128,",
        ),
        (
            "",
            node("192.0.2.1"),
            "f:7: nodelist.node.nodeid: not set; allowed with transport knet: 1..65535",
        ),
        (
            "",
            node("192.0.2.1", 65536),
            "f:9: nodelist.node.nodeid: found 65536; allowed with transport knet: 1..65535",
        ),
        (
            "",
            pair("name: a\nring1_addr: 198.51.100.1", "name: b"),
            "f:13: nodelist.node: has other links than the first node; allowed with transport",
        ),
        (
            "",
            node("192.0.2.1", 1, "ring1_addr: 198.51.100.1"),
            "f:7: nodelist.node.name: not set; required with transport knet and several links",
        ),
        (
            link("knet_transport: sctp"),
            "",
            "f:5: totem.interface.knet_transport: found sctp; allowed with transport knet: udp",
        ),
        (link("ttl: 2"), "", "f:5: totem.interface.ttl: found 2; allowed: 1, unless the transport"),
        (
            "knet_compression_model: zork",
            "",
            "f:4: totem.knet_compression_model: found zork; allow",
        ),
    ],
)
def test_knet_when_a_rule_is_broken_then_the_place_is_told(
    totem: str, nodes: str, error: str
) -> None:
    [line] = errors_of(conf(totem, nodes, transport="knet"), WIDE)
    assert line.startswith(error)


@pytest.mark.parametrize(
    ("totem", "error"),
    [
        ("knet_compression_model: lzo2", "f:4: totem.knet_compression_model: found lzo2, which U"),
        (
            "knet_compression_model: zlib\nknet_compression_level: 10",
            "f:5: totem.knet_compression_level: found 10; allowed with zlib: -1..9",
        ),
    ],
)
def test_compression_when_it_cannot_be_then_it_is_refused(totem: str, error: str) -> None:
    [line] = errors_of(conf(totem, transport="knet"))
    assert line.startswith(error)


def test_compression_when_its_package_is_not_installed_then_the_error_names_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "zstandard", None)  # as if it were not there
    [line] = errors_of(conf("knet_compression_model: zstd", transport="knet"))
    assert line.endswith("found zstd, which needs the Python package zstandard; install it")


@pytest.mark.parametrize("model", MODELS)
def test_compression_when_allowed_then_the_codec_has_it(model: str) -> None:
    for level in (MODELS[model][0], MODELS[model][-1]):
        conf_text = f"knet_compression_model: {model}\nknet_compression_level: {level}"
        assert errors_of(conf(conf_text, transport="knet")) == []
        assert decompress(*compress(model, level, bytes(1_000))) == bytes(1_000)


def test_key_map_when_the_transport_is_knet_then_a_reload_changes_crypto_and_shows_no_key() -> None:
    keys = read(conf(f"secauth: on\nkey: {KEY}", transport="knet")).settings.keys
    assert keys["totem.secauth"].reload
    assert "totem.key" not in keys
    assert not read(conf("secauth: on", transport="ust")).settings.keys["totem.secauth"].reload
