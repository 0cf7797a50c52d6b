"""Validation of CMAP key names, and the role required to write each key.

Keys that are read-only in Corosync are read-only here. So are the watchdog keys, so that no client
can reset the host. Keys that affect the daemon require the ADMIN role, whereas Corosync lets any
connected client write them.

See cmap_keys(7), icmap_is_valid_name_char in Corosync's exec/icmap.c, and the calls of
icmap_set_ro_access in exec/cmap.c and exec/votequorum.c.
"""

from typing import Final

from unisono.engine.services.access import Role
from unisono.engine.wire.ipc.cmap import KEY_BYTES_MAX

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
_ADMIN_PREFIXES: Final = (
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
    """Return True if `name` has a valid length and only permitted characters."""
    return NAME_BYTES_MIN <= len(name) <= KEY_BYTES_MAX and _CHARACTERS.issuperset(name)


def role_to_write(name: str) -> Role | None:
    """Return the role required to set or delete a key, or None if it is read-only."""
    if name in _READ_ONLY or name.startswith(_READ_ONLY_PREFIXES):
        return None
    return Role.ADMIN if name.startswith(_ADMIN_PREFIXES) else Role.WRITE
