"""Captured knet packets, and an independent implementation of their encryption."""

import hmac
import json
from functools import cache
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from unisono.engine.net.knet.crypto import CIPHERS, PacketCrypto

VECTORS = Path(__file__).parents[3] / "vectors" / "knet"
CAPTURES = sorted(path.name for path in VECTORS.glob("*.jsonl"))
KEYS = {
    name[-1]: bytes.fromhex(key)
    for name, key in json.loads((VECTORS / "keys.json").read_text()).items()
}


@cache
def records(name: str) -> list[dict[str, Any]]:
    """Load the packets of one capture."""
    return [json.loads(line) for line in (VECTORS / name).read_text().splitlines()]


def crypto_of(record: dict[str, Any]) -> PacketCrypto:
    """Return the crypto settings of a captured packet."""
    mode = record.get("crypto", "none")
    if mode == "none":
        return PacketCrypto()
    cipher, hash_name, key = mode.split("/")
    return PacketCrypto(cipher, hash_name, KEYS[key[-1]])


def reference_seal(crypto: PacketCrypto, packet: bytes, salt: bytes) -> bytes:
    """Encrypt and authenticate a packet directly from the format's description."""
    if crypto.cipher != "none":
        size = 16 - len(packet) % 16
        key = crypto.key[: CIPHERS[crypto.cipher]]
        encryptor = Cipher(algorithms.AES(key), modes.CBC(salt)).encryptor()
        packet = salt + encryptor.update(packet + bytes([size]) * size)
    return packet if crypto.is_clear else packet + hmac.digest(crypto.key, packet, crypto.hash)
