"""Tests of files that load with a warning: repeated keys, and values that Corosync ignores."""

import pytest

from tests.engine.config.texts import conf, node, read
from unisono._base.ids import MS

KEY = "key: " + "k" * 128


def warnings_about(subject: str, text: str) -> list[str]:
    return [line for line in read(text).warnings if subject in line]


@pytest.mark.parametrize("value", ["false", "no", "OFF", "", "off # comment"])
def test_unrecognised_secauth_is_off_on_knet_and_says_so(value: str) -> None:
    text = conf(f"secauth: {value}", transport="knet")
    knet = read(text).settings.transport.knet
    assert knet is not None
    assert not knet.needs_key
    (warning,) = warnings_about("totem.secauth", text)
    assert "does NOT enable encryption" in warning


def test_unrecognised_secauth_leaves_explicit_ciphers_enabled() -> None:
    totem = f"secauth: false\ncrypto_cipher: aes128\ncrypto_hash: sha1\n{KEY}"
    knet = read(conf(totem, transport="knet")).settings.transport.knet
    assert knet is not None
    assert (knet.cipher, knet.hash) == ("aes128", "sha1")


def test_ignored_value_overrides_earlier_one() -> None:
    for text in (
        conf("block_unlisted_ips: no\nblock_unlisted_ips: false"),
        conf("block_unlisted_ips: no", more="totem {\nblock_unlisted_ips: false\n}"),
    ):
        assert read(text).settings.transport.block_unlisted_ips


def test_repeated_key_names_both_lines_and_the_winner() -> None:
    text = conf("token: 1000\ntoken: 2000")
    assert read(text).settings.ring.token_timeout_ns == 2_000_000_000
    assert warnings_about("twice", text) == [
        "f:5: totem.token: set twice, on lines 4 and 5; the value on line 5 (2000) wins"
    ]


@pytest.mark.parametrize(
    "text",
    [
        conf("token: 1000", more="totem {\ntoken: 2000\n}"),
        conf(nodes=node("192.0.2.1", 1, "nodeid: 2")),
        conf("interface {\nlinknumber: 0\nmcastport: 7000\n}\n" * 2),
        conf(f"{KEY}\n{KEY}"),
    ],
)
def test_repeated_key_is_reported_once_without_secrets(text: str) -> None:
    (warning,) = warnings_about("twice", text)
    assert "kkk" not in warning


def test_keys_that_may_repeat_are_not_reported() -> None:
    subsystems = "".join(f"logger_subsys {{\nsubsys: {name}\ndebug: on\n}}\n" for name in "AB")
    text = conf(
        nodes=node("192.0.2.1", 1) + node("192.0.2.2", 2),
        more=f"uidgid {{\nuid: 1\nuid: 2\n}}\nlogging {{\ndebug: off\n{subsystems}}}",
    )
    assert warnings_about("twice", text) == []


@pytest.mark.parametrize(
    ("keys", "interval_ms", "timeout_ms"),
    [("knet_ping_timeout: 500", 250, 500), ("knet_ping_interval: 2000", 2000, 4000)],
)
def test_ping_timeout_covers_two_intervals(keys: str, interval_ms: int, timeout_ms: int) -> None:
    text = conf(f"interface {{\n{keys}\n}}", transport="knet")
    linked = read(text).settings.transport.linked
    assert linked is not None
    (link,) = linked.links
    assert (link.ping_interval_ns, link.ping_timeout_ns) == (interval_ms * MS, timeout_ms * MS)
    assert warnings_about("knet_ping_timeout", text)


@pytest.mark.parametrize(("listed", "used"), [("1,2", (1,)), ("2 1 x", (2, 1)), ("first", None)])
def test_tie_breaker_list_ends_at_first_invalid_text(
    listed: str, used: tuple[int, ...] | None
) -> None:
    text = conf(
        nodes=node("192.0.2.1", 1) + node("192.0.2.2", 2),
        more=f"quorum {{\nauto_tie_breaker: 1\nauto_tie_breaker_node: {listed}\n}}",
    )
    quorum = read(text).settings.quorum
    assert (quorum.auto_tie_breaker_node if quorum.auto_tie_breaker else None) == used
    assert warnings_about("auto_tie_breaker_node", text)
