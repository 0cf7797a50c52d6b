"""Names of keys: which ones exist, which ones a client may write, and what role that takes.

Corosync:    corosync exec/icmap.c (icmap_is_valid_name_char), exec/cmap.c and exec/votequorum.c
             (icmap_set_ro_access); man page cmap_keys(7).
Invariants:  what is read-only in Corosync is so here, and what a watchdog goes by: no client can
             reset the host. A key through which the daemon does something takes the role ADMIN;
             Corosync lets everybody write it who may connect.
"""

from typing import Final

from unisono._base.wire.ipc.cmap import KEY_BYTES_MAX
from unisono._engine.services.access import Role

NAME_BYTES_MIN: Final = 3
_CHARACTERS: Final = frozenset(
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._/:-"
)
_READ_ONLY_PREFIXES: Final = (
    "internal_configuration.",
    "runtime.services.",
    "runtime.config.",
    "runtime.totem.",
    "uidgid.config.",
    "system.",
    "nodelist.",
    "resources.system.",
    "resources.watchdog",
)
_READ_ONLY: Final = frozenset(
    (
        *(
            f"totem.{key}"
            for key in (
                "crypto_cipher", "crypto_hash", "crypto_model", "keyfile", "key", "secauth",
                "ip_version", "ip_dscp", "transport", "cluster_name", "netmtu", "threads",
                "version", "nodeid", "clear_node_high_bit",
            )
        ),
        *(
            f"quorum.{key}"
            for key in (
                "allow_downscale", "wait_for_all", "last_man_standing",
                "last_man_standing_window", "expected_votes_tracking", "auto_tie_breaker",
                "auto_tie_breaker_node",
            )
        ),
        "config.reload_in_progress",
        "config.totemconfig_reload_in_progress",
    )
)  # fmt: skip
_OF_ADMINISTRATORS: Final = (
    "cfg.",
    "config.",
    "logging.",
    "quorum.",
    "runtime.",
    "stats.",
    "totem.",
    "uidgid.",
)


def is_valid(name: bytes) -> bool:
    """Whether a key can have this name."""
    return NAME_BYTES_MIN <= len(name) <= KEY_BYTES_MAX and _CHARACTERS.issuperset(name)


def role_to_write(name: str) -> Role | None:
    """What a client needs to set or delete this key; None when nobody may."""
    if name in _READ_ONLY or name.startswith(_READ_ONLY_PREFIXES):
        return None
    return Role.ADMIN if name.startswith(_OF_ADMINISTRATORS) else Role.WRITE
