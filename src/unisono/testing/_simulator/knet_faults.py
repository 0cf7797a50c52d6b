"""knet faults: what befalls transport knet alone, as fault generators.

Interface:   `KNET_FAULTS`: names and fault generators; `is_harmless_for_knet`, `writes_clear`.
Corosync:    `corosync-cfgtool -R` after new `crypto_*` settings or a new authkey.
"""

from random import Random
from typing import Final

from unisono._engine.net.knet.packet_seal import CIPHERS, HASHES
from unisono.testing._simulator.fault import Fault, FaultGenerator, FaultWindow, duration

KEYS_DRAWN: Final = 3
_HARMLESS: Final = frozenset({"write_crypto", "reload", "hint"})


def is_harmless_for_knet(fault: Fault) -> bool:
    """Whether no view may change for it, and no message come twice."""
    return fault.verb in _HARMLESS


def writes_clear(fault: Fault) -> bool:
    """Whether packets have no HMAC after it."""
    return fault.verb == "write_crypto" and fault.arguments[1] == "none"


def _crypto_change(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Other keys and ciphers in all files, and a reload; sometimes to no protection and back."""
    faults = []
    for _ in range(random.randint(1, 3)):
        hash_name = random.choice(tuple(HASHES))
        cipher = "none" if hash_name == "none" else random.choice(tuple(CIPHERS))
        node = random.choice(window.nodes)
        faults.append(
            Fault(begin, "write_crypto", (cipher, hash_name, random.randint(1, KEYS_DRAWN)))
        )
        begin += duration(random, window, 0.2)
        faults.append(Fault(begin, "reload", (node,)))
        begin += duration(random, window, 2.0)
    return faults


KNET_FAULTS: Final[dict[str, FaultGenerator]] = {"crypto_change": _crypto_change}
