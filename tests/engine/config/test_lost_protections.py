"""Tests that an ignored line is an error if it has asked for a protection, and only then."""

from tests.engine.config.texts import conf, errors_of, node, read
from tests.support.cases import in_one_test
from unisono._base.text import decode_text

PROVIDER = "provider: corosync_votequorum"
CRYPTO = "crypto_cipher: aes256\ncrypto_hash: sha256"
WATCHDOG = "resources {{\nwatchdog_device: /dev/watchdog\n{}\n}}".format


def knet(totem: str, more: str = "") -> str:
    return conf(totem, more=more, transport="knet")


@in_one_test(
    ("text", "risk"),
    [
        *(
            (knet(totem), "not be encrypted")
            for totem in (
                "secauth: yes",
                "secauth: ON",
                "secauth: on # comment",
                "sec_auth: on",
                "Secauth: on",
                "secauth: on\nsecauth: off",
                "crypto_cypher: aes256\ncrypto_hash: sha256",
                "cipher: aes256",
                f"{CRYPTO}\ncrypto_cipher: none",
                f"interface {{\n{CRYPTO}\n}}",
            )
        ),
        (conf("secauth: yes"), "not be encrypted"),
        (knet("", "secauth: on"), "not be encrypted"),
        (knet(CRYPTO, "totem {\ncrypto_cipher: none\n}"), "not be encrypted"),
        (knet("crypto_hsah: sha256"), "inject messages"),
        (conf(PROVIDER), "every partition"),
        (conf(more=f"qourum {{\n{PROVIDER}\n}}"), "every partition"),
        (conf(more=f"logging {{\nquorum {{\n{PROVIDER}\n}}\n}}"), "every partition"),
        (conf(more="quorum {\ntype: corosync_votequorum\n}"), "every partition"),
        (conf(more=f"quorum {{\n{PROVIDER}\nwait_for_al: 1\n}}"), "wait for all"),
        (conf(more=f"quorum {{\n{PROVIDER}\nwait_for_all: 1\nwait_for_all: 0\n}}"), "wait for all"),
        (conf(nodes=node("192.0.2.1", 1, "ust_pub_key: x"), transport="ust"), "pose as any node"),
        (conf(more=WATCHDOG("watchdog_timeout: 60 # comment")), "reset the node"),
        (conf(more=WATCHDOG("watchdog_timeout: 300")), "reset the node"),
        (conf(more=WATCHDOG("watchdog_timout: 60")), "reset the node"),
    ],
)
def test_ignored_request_for_a_protection_is_an_error(text: str, risk: str) -> None:
    assert "this line has no effect" in (error := errors_of(text)[0]) and risk in error


@in_one_test(
    "text",
    [
        knet("secauth: no"),
        knet("crypto_type: nss\ncrypto_model: openssl"),
        knet(f"secauth: yes\n{CRYPTO}"),
        knet(f"crypto_cipher: none\n{CRYPTO}"),
        knet("secauth: on\ncrypto_cipher: none\ncrypto_hash: none"),
        conf("secauth: yes", transport="ust"),
        conf(PROVIDER, more=f"quorum {{\n{PROVIDER}\n}}"),
        conf(more="application {\nprovider: example\n}"),
        conf(more="resources {\nwatchdog_timeout: 300\n}"),
        conf(more=WATCHDOG("watchdog_timeout: 1")),
    ],
)
def test_harmless_mistake_is_accepted(text: str) -> None:
    assert errors_of(text) == []


def test_byte_order_mark_hides_no_section() -> None:
    text = f"quorum {{\n{PROVIDER}\n}}\n{conf()}"
    assert read(decode_text(text.encode("utf-8-sig"))).settings.quorum.votequorum
    assert any("UTF-8" in error for error in errors_of(text.encode("utf-16")))
