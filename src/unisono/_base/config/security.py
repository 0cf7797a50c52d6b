"""Security: cipher, cluster key and public keys, as the configuration asks for them.

Corosync:    corosync exec/totemconfig.c, totem_get_crypto, totem_config_keyread.
Invariants:  nothing is silently weaker than what was asked for; no message shows key bytes.
Must not:    reads a key file (runtime.key_files).
"""

import base64
import binascii
from collections.abc import Sequence
from typing import Final, NamedTuple

from unisono._base.config.grammar import shown
from unisono._base.config.key_map import Block
from unisono._base.config.settings import KNET, UST

CIPHERS: Final = ("aes256", "chacha20")
KNET_CIPHERS: Final = ("none", "aes128", "aes192", "aes256")
KEY_BYTES_MIN: Final = 128
KEY_BYTES_MAX: Final = 4096
"""Sizes of an authkey, as libknet demands (KNET_MIN_KEY_LEN, KNET_MAX_KEY_LEN)."""
PUBLIC_KEY_BYTES: Final = 32
_OPEN: Final = {"crypto_cipher": "none", "crypto_hash": "none", "secauth": "off"}
"""The words that ask for no protection."""
_REMEDY: Final = {
    "crypto_cipher": "aes256, chacha20",
    "crypto_hash": "sha256",
    "secauth": "on",
}


def refuse_crypto(totem: Block, kind: str) -> None:
    """udpu and udp protect nothing. crypto_* win over secauth, each for itself, as in Corosync."""
    ciphers = ("crypto_cipher", "crypto_hash")
    for culprit in dict.fromkeys(name if name in totem.given else "secauth" for name in ciphers):
        found = totem.text(culprit)
        if culprit in totem.given and found != _OPEN[culprit]:
            allowed = f"allowed with transport {kind}: {_OPEN[culprit]}"
            totem.error(culprit, f"found {shown(found)}; {allowed}")


class KnetCrypto(NamedTuple):
    """What protects the packets of knet: words of `crypto_cipher` and `crypto_hash`."""

    cipher: str
    hash: str


def knet_crypto(totem: Block) -> KnetCrypto:
    """Cipher and hash in force with knet: crypto_* win over secauth, each for itself."""
    is_on = totem.text_given("secauth") == "on"
    cipher = totem.text_given("crypto_cipher") or ("aes256" if is_on else "none")
    digest = totem.text_given("crypto_hash") or ("sha256" if is_on else "none")
    return KnetCrypto(cipher, digest)


def check_knet_crypto(totem: Block) -> None:
    """What libknet refuses, we refuse."""
    cipher, digest = knet_crypto(totem)
    if cipher not in KNET_CIPHERS:
        allowed = f"allowed with transport {KNET}: {', '.join(KNET_CIPHERS)}"
        totem.error("crypto_cipher", f"found {cipher}; {allowed}")
    elif cipher != "none" and digest == "none":
        hashes = ", ".join(word for word in totem.row("crypto_hash").choices if word != "none")
        totem.error("crypto_hash", f"found none; allowed with crypto_cipher {cipher}: {hashes}")


def warn_about_knet(totem: Block, crypto: KnetCrypto, port: int) -> None:
    """One line about what the packets are not protected from."""
    if crypto.hash == "none":
        reason = (
            f"{KNET} without crypto_cipher and crypto_hash has no authentication: any host that "
            f"can reach port {port} can inject messages; write crypto_cipher: aes256 and "
            "crypto_hash: sha256 on all nodes"
        )
    else:
        readers = "" if crypto.cipher != "none" else "everybody on the network can read them, and "
        reason = (
            f"{KNET} is for clusters with Corosync nodes: {readers}who records packets can send "
            f"them again; between Unisono nodes, `transport: {UST}` protects from that"
        )
    totem.warning("transport", reason)


def check_crypto(totem: Block) -> None:
    """The secure transport protects always, and with its own ciphers."""
    asked: list[str] = [name for name in ("crypto_cipher", "crypto_hash") if name in totem.given]
    if "crypto_cipher" not in asked and "secauth" in totem.given:  # which they win over
        asked.append("secauth")
    for name in asked:
        if totem.text(name) != _OPEN[name]:
            continue
        if "transport" not in totem.given:  # as in the file that Debian installs
            _warn(totem, name, "it always encrypts")
        else:
            totem.error(
                name,
                f"found {totem.text(name)}, but transport {UST} is always encrypted; "
                f"allowed: {_REMEDY[name]}; choose `transport: udpu` to run without",
            )
    cipher = totem.text_given("crypto_cipher")
    if cipher not in ("", "none", *CIPHERS):
        allowed = f"allowed with transport {UST}: {', '.join(CIPHERS)}"
        totem.error("crypto_cipher", f"found {cipher}; {allowed}")
    if totem.text_given("crypto_hash") not in ("", "none", "sha256"):
        _warn(totem, "crypto_hash", "its cipher authenticates every packet")
    if "crypto_model" in totem.given:
        _warn(totem, "crypto_model", "it has one library")


def _warn(totem: Block, name: str, reason: str) -> None:
    totem.warning(name, f"is ignored by transport {UST}: {reason}")


def cipher_of(totem: Block) -> str:
    """The cipher in force with the secure transport."""
    cipher = totem.text_given("crypto_cipher")
    return cipher if cipher in CIPHERS else CIPHERS[0]


def secret_of(totem: Block) -> str:
    """`totem.key` when it is the key in force: `totem.keyfile` goes before it; empty otherwise."""
    if "key" not in totem.given or totem.text_given("keyfile"):
        return ""
    secret = totem.text("key")
    size = len(secret.encode("utf-8", "surrogateescape"))
    if not KEY_BYTES_MIN <= size <= KEY_BYTES_MAX:
        totem.error("key", f"found {size} bytes; allowed: {KEY_BYTES_MIN}..{KEY_BYTES_MAX}")
    return secret


def check_cluster_name(totem: Block) -> None:
    """The cluster's name is part of every key, so all must read it alike."""
    name = totem.text("cluster_name")
    if any(0xDC80 <= ord(character) <= 0xDCFF for character in name):  # bytes that did not decode
        totem.error("cluster_name", f"found {shown(name)}; allowed with transport {UST}: UTF-8")


# -- level 2: a key pair for each node -------------------------------------------------------------


def public_keys(totem: Block, nodes: Sequence[Block]) -> tuple[tuple[bytes, ...], str]:
    """Each node's public key, and the path of the own private key; empty on level 1."""
    having = [node for node in nodes if "ust_pubkey" in node.given]
    for node in nodes if having else ():
        if "ust_pubkey" not in node.given:
            there = having[0].place_of("ust_pubkey")
            reason = f"not set, but {there} has one; allowed: for all nodes or for none"
            node.error("ust_pubkey", reason)
    if not having and "ust_private_key_file" in totem.given:
        reason = "given, but no node has a ust_pubkey; allowed: both or neither"
        totem.error("ust_private_key_file", reason)
    first: dict[bytes, Block] = {}
    keys = tuple(map(_public_key, nodes))
    for node, key in zip(nodes, keys, strict=True):
        if key and key in first:
            there = first[key].place_of("ust_pubkey")
            node.error("ust_pubkey", f"found the key of {there}; allowed: one for each node")
        first.setdefault(key, node)
    return keys, totem.text("ust_private_key_file") if having else ""


def _public_key(node: Block) -> bytes:
    text = node.text("ust_pubkey")
    key = decode_public_key(text) if "ust_pubkey" in node.given else b""
    if key is None:
        node.error(
            "ust_pubkey",
            f"found {shown(text)}; allowed: {PUBLIC_KEY_BYTES} bytes in "
            "base64 or hexadecimal, as `unisono keygen --node` prints them",
        )
    return key or b""


def decode_public_key(text: str) -> bytes | None:
    """A public key from base64 or hexadecimal digits, None when it is neither."""
    try:
        if len(text) == 2 * PUBLIC_KEY_BYTES:
            key = binascii.unhexlify(text)
        else:
            key = base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    except ValueError:  # binascii.Error is one, and text beyond ASCII raises it, too
        return None
    return key if len(key) == PUBLIC_KEY_BYTES else None


def encode_public_key(key: bytes) -> str:
    """A public key as configuration files have it: base64."""
    return base64.b64encode(key).decode("ascii")
