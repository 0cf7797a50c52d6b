"""Fault generators that apply only to the knet transport.

They model running `corosync-cfgtool -R` after changing the `crypto_*` settings or the authkey.
"""

from random import Random
from typing import Final

from tests.simulation.fault import Fault, FaultGenerator, FaultWindow, duration
from unisono.engine.net.knet.crypto import CIPHERS, HASHES

KEY_COUNT: Final = 3
_HARMLESS: Final = frozenset({"write_crypto", "reload", "hint"})


def is_harmless_for_knet(fault: Fault) -> bool:
    """Return True if the fault must cause neither a view change nor a duplicate frame."""
    return fault.verb in _HARMLESS


def writes_clear(fault: Fault) -> bool:
    """Return True if the fault disables the HMAC."""
    return fault.verb == "write_crypto" and fault.arguments[1] == "none"


def _crypto_change(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Change the key and cipher up to three times, each with a reload; may disable crypto."""
    faults = []
    for _ in range(random.randint(1, 3)):
        hash_name = random.choice(tuple(HASHES))
        cipher = "none" if hash_name == "none" else random.choice(tuple(CIPHERS))
        node = random.choice(window.nodes)
        faults.append(
            Fault(begin, "write_crypto", (cipher, hash_name, random.randint(1, KEY_COUNT)))
        )
        begin += duration(random, window, 0.2)
        faults.append(Fault(begin, "reload", (node,)))
        begin += duration(random, window, 2.0)
    return faults


KNET_FAULTS: Final[dict[str, FaultGenerator]] = {"crypto_change": _crypto_change}
