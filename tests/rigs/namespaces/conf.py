"""Generates corosync.conf(5) files that both Corosync and Unisono accept."""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Final

from tests.rigs.namespaces.network import Network

Section = Mapping[str, object]
SECURE: Final = {"transport": "ust", "crypto_cipher": None, "crypto_hash": None}
"""Totem settings that select the secure transport, which requires an authkey."""
CONF_PATH: Final = "/etc/corosync/corosync.conf"
KEY_PATH: Final = "/etc/corosync/authkey"
AUTHKEY: Final = Random("authkey of the laboratory").randbytes(256)


def _section(name: str, keys: Section) -> str:
    lines = "".join(
        _section(key, value) if isinstance(value, Mapping) else f"  {key}: {value}\n"
        for key, value in keys.items()
        if value is not None
    )
    return f"{name} {{\n{lines}}}\n"


def _node(n: int, family: int) -> str:
    address = Network.addresses(n)[0 if family == 4 else 1]
    return f"  node {{\n    name: host{n}\n    nodeid: {n}\n    ring0_addr: {address}\n  }}\n"


def corosync_conf(
    nodes: Sequence[int],
    transport: str,
    family: int,
    totem: Section | None = None,
    system: Section | None = None,
    logging: Section | None = None,
    quorum: str = "",
) -> str:
    """Return a configuration with one link, no encryption and votequorum.

    `totem`, `system` and `logging` override the defaults of those sections, and a value of None
    omits the key. `quorum` contains extra lines for the quorum section. Daemons take real-time
    priority only if `system` sets or omits `sched_rr`.

    There is no interface section, so with udp both daemons must derive the same multicast address
    from the cluster name.
    """
    ring = {
        "version": 2,
        "cluster_name": "unison",
        "transport": transport,
        "ip_version": f"ipv{family}",
        "crypto_cipher": "none",
        "crypto_hash": "none",
        **(totem or {}),
    }
    log = {"to_stderr": "yes", "to_syslog": "no", "to_logfile": "no", "timestamp": "hires"}
    return (
        _section("totem", ring)
        + f"nodelist {{\n{''.join(_node(n, family) for n in nodes)}}}\n"
        + _section("logging", {**log, **(logging or {})})
        + f"quorum {{\n  provider: corosync_votequorum\n{quorum}}}\n"
        + _section("system", {"sched_rr": "no", **(system or {})})
    )
