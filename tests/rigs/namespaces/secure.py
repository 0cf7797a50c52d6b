"""Labs that use the secure transport or Corosync's encrypted knet.

Each host gets its own copy of the authkey with mode 0400, as in a real deployment.
"""

import select
import sys
import time
from collections import Counter
from pathlib import Path
from random import Random
from typing import Any, Final

from tests.interop.engine.attacker import inside
from tests.rigs.namespaces.conf import Section
from tests.rigs.namespaces.ring import RingLab
from unisono import blocking

KEY_PATH: Final = "/etc/corosync/authkey"
UNISONO: Final = str(Path(sys.executable).with_name("unisono"))
AUTHKEY: Final = Random("authkey of the laboratory").randbytes(256)
OTHER_AUTHKEY: Final = Random("some other authkey").randbytes(256)
OURS: Final = {"crypto_cipher": None, "crypto_hash": None}
THEIRS: Final = {"crypto_cipher": "aes256", "crypto_hash": "sha256"}


def install_key(lab: RingLab, n: int, authkey: bytes = AUTHKEY) -> None:
    """Install an authkey on host `n`."""
    file = lab.network.host(n).path(KEY_PATH)
    file.unlink(missing_ok=True)
    file.touch(0o400)
    file.write_bytes(authkey)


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
    with inside(lab.network.host(n)), blocking.connect(protocol="stream") as node:
        return node.admin.status()


def drop_counts(lab: RingLab, n: int) -> Counter[str]:
    """Return the number of packets that the daemon on host `n` has dropped, by reason."""
    found = status(lab, n)["daemon"]["transport"]
    total = Counter[str](found["dropped"])
    for peer in found["peers"]:
        total.update({name: count for name, count in peer["frames"].items() if name != "delivered"})
    return total


def read_events_for(lab: RingLab, seconds: float) -> None:
    """Read client events for a fixed time, for tests that expect nothing to happen."""
    end = time.monotonic() + seconds
    while (left := end - time.monotonic()) > 0:
        ready, _, _ = select.select(list(lab.clients.values()), [], [], left)
        for client in ready:
            assert client.feed(), f"client {client.node} exited\n{lab.describe()}"
