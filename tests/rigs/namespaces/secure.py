"""Labs that use the secure transport or Corosync's encrypted knet.

Each host gets its own copy of the authkey with mode 0400, as in a real deployment.
"""

from collections import Counter
from random import Random
from typing import Any, Final

from tests.rigs.namespaces.conf import AUTHKEY, KEY_PATH, Section
from tests.rigs.namespaces.network import inside
from tests.rigs.namespaces.ring import RingLab
from unisono import blocking

OTHER_AUTHKEY: Final = Random("some other authkey").randbytes(256)
OURS: Final = {"crypto_cipher": None, "crypto_hash": None}
THEIRS: Final = {"crypto_cipher": "aes256", "crypto_hash": "sha256"}


def install_key(lab: RingLab, n: int, authkey: bytes = AUTHKEY) -> None:
    """Install an authkey on host `n`."""
    lab.network.host(n).write(KEY_PATH, authkey, 0o400)


def secure(kinds: str = "uuu", *, totem: Section | None = None, **keywords: Any) -> RingLab:
    """Create a lab of Unisono daemons on the secure transport."""
    lab = RingLab(kinds, "ust", totem={**OURS, **(totem or {})}, **keywords)
    for n in lab.nodes:
        install_key(lab, n)
    return lab


def encrypted_corosync(
    kinds: str = "ccc", *, totem: Section | None = None, **keywords: Any
) -> RingLab:
    """Create a lab of Corosync daemons on knet with aes256 and sha256."""
    lab = RingLab(kinds, "knet", totem={**THEIRS, **(totem or {})}, **keywords)
    for n in lab.nodes:
        install_key(lab, n)
    return lab


def ring_counts(lab: RingLab) -> dict[int, int]:
    """Return the number of distinct rings that each host's client has seen."""
    return {
        n: len({(ring["rep"], ring["seq"]) for ring in client.all("ring")})
        for n, client in lab.clients.items()
    }


def status(lab: RingLab, n: int) -> dict[str, Any]:
    """Return the status report of the daemon on host `n`."""
    with inside(lab.network.host(n).pid), blocking.connect(protocol="stream") as node:
        return node.admin.status()


def drop_counts(lab: RingLab, n: int) -> Counter[str]:
    """Return the number of packets that the daemon on host `n` has dropped, by reason."""
    found = status(lab, n)["daemon"]["transport"]
    total = Counter[str](found["dropped"])
    for peer in found["peers"]:
        total.update({name: count for name, count in peer["frames"].items() if name != "delivered"})
    return total
