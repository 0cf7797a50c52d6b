"""Transport choice: which transport a configuration means, and why it is taken for that.

Corosync:    corosync exec/totemconfig.c, where a file without `transport` means knet.
Invariants:  files that Corosync's own world has written work as they are; every other one without
             `transport` means the secure transport.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from unisono._base.config.key_map import KeyMap
from unisono._base.config.settings import KNET, UST

_KNET_PREFIX: Final = "knet_"
_KNET_KEYS: Final = ("ip_version", "link_mode")
"""Keys of `totem` that Proxmox writes beside no `transport`."""
_UST_CIPHER: Final = "chacha20"


class TransportChoice(NamedTuple):
    """The transport, and the reason in words."""

    kind: str
    reason: str


def choose_transport(keys: KeyMap, *, as_corosync: bool) -> TransportChoice:
    """`as_corosync`: the daemon was started under that name. A refused word is read as ust."""
    totem = keys.section("totem")
    if "transport" in totem.refused:
        return TransportChoice(UST, "totem.transport is refused")
    if "transport" in totem.given:
        return TransportChoice(totem.text("transport"), "totem.transport")
    absent = "no totem.transport"
    if found := next(_keys_of_ust(keys), ""):
        return TransportChoice(UST, f"{absent}, but {found}")
    if found := next(_keys_of_knet(keys), ""):
        return TransportChoice(KNET, f"{absent}, but {found}")
    if as_corosync:
        return TransportChoice(KNET, f"{absent}, and started as corosync")
    return TransportChoice(UST, absent)


def _keys_of_ust(keys: KeyMap) -> Iterator[str]:
    """Keys and values that no other transport has."""
    totem = keys.section("totem")
    if "ust_private_key_file" in totem.given:
        yield "totem.ust_private_key_file"
    if totem.text_given("crypto_cipher") == _UST_CIPHER:
        yield f"totem.crypto_cipher: {_UST_CIPHER}"
    if any("ust_pubkey" in node.given for node in keys.nodes):
        yield "nodelist.node.ust_pubkey"


def _keys_of_knet(keys: KeyMap) -> Iterator[str]:
    """Keys that are in files for knet; ust has most of them, too."""
    for block in (keys.section("totem"), *keys.links.values()):
        for name in block.given:
            if name.startswith(_KNET_PREFIX) or (block.path == "totem" and name in _KNET_KEYS):
                yield f"{block.path}.{name}"
