"""Selection of the transport, in particular when `totem.transport` is not set.

Corosync defaults to knet (exec/totemconfig.c). Files written by Corosync's tools must work
unchanged, so they select knet here too. Any other file without `transport` selects ust.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from unisono.engine.config.key_map import KeyMap
from unisono.engine.config.settings import KNET, UST

_KNET_PREFIX: Final = "knet_"
_KNET_KEYS: Final = ("ip_version", "link_mode")
"""The `totem` keys that indicate knet, because Proxmox writes them without a `transport`."""
_UST_CIPHER: Final = "chacha20"


class TransportChoice(NamedTuple):
    """The selected transport and a human-readable reason for the selection."""

    kind: str
    reason: str


def choose_transport(keys: KeyMap, *, as_corosync: bool) -> TransportChoice:
    """Select the transport. If `totem.transport` is invalid, validation continues with ust.

    `as_corosync` is True if the daemon was started under the name `corosync`.
    """
    totem = keys.section("totem")
    if "transport" in totem.invalid:
        return TransportChoice(UST, "totem.transport is invalid")
    if "transport" in totem.explicit:
        return TransportChoice(totem.text("transport"), "totem.transport")
    absent = "no totem.transport"
    if hint := next(_ust_indicators(keys), ""):
        return TransportChoice(UST, f"{absent}, but {hint}")
    if hint := next(_knet_indicators(keys), ""):
        return TransportChoice(KNET, f"{absent}, but {hint}")
    if as_corosync:
        return TransportChoice(KNET, f"{absent}, and started as corosync")
    return TransportChoice(UST, absent)


def _ust_indicators(keys: KeyMap) -> Iterator[str]:
    """Yield the configured keys and values that only ust supports."""
    totem = keys.section("totem")
    if "ust_private_key_file" in totem.explicit:
        yield "totem.ust_private_key_file"
    if totem.explicit_text("crypto_cipher") == _UST_CIPHER:
        yield f"totem.crypto_cipher: {_UST_CIPHER}"
    if any("ust_pubkey" in node.explicit for node in keys.nodes):
        yield "nodelist.node.ust_pubkey"


def _knet_indicators(keys: KeyMap) -> Iterator[str]:
    """Yield the configured keys that are typical of knet, although ust accepts most of them."""
    for block in (keys.section("totem"), *keys.links.values()):
        for name in block.explicit:
            if name.startswith(_KNET_PREFIX) or (block.path == "totem" and name in _KNET_KEYS):
                yield f"{block.path}.{name}"
