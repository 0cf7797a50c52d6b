"""Loading and validation of the keys that the configuration refers to.

A key file that other users can read is rejected, with the command that fixes its mode, unless the
daemon runs as `corosync`. Error messages reveal at most a key's size or its public part. See
totem_config_keyread in Corosync's exec/totemconfig.c.
"""

import os
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey

from unisono._base.crypto import AUTHKEY_BYTES_MAX, AUTHKEY_BYTES_MIN, KID_BYTES, decode_key_file
from unisono._base.errors import ConfigError
from unisono._base.ids import NodeId
from unisono._base.limits import KEYS_RETIRED_MAX
from unisono._os.linux.key_file import (
    MissingKeyFile,
    check_config_file,
    next_path,
    previous_path,
    read_key_file,
    retired_path,
)
from unisono.engine.config.security import encode_public_key
from unisono.engine.config.settings import (
    KnetSettings,
    LinkedSettings,
    NodeSettings,
    SecureSettings,
    Settings,
)
from unisono.engine.net.ust.authkeys import Authkey, Authkeys, Keyring
from unisono.engine.net.ust.noise import KEY_BYTES, StaticKeys

_RETIRED_BYTES_MAX: Final = KEYS_RETIRED_MAX * (2 * KID_BYTES + 1)
_KEYGEN_ADVICE: Final = (
    "copy it from another node; if the cluster has none yet, run `unisono auth keygen` on one node "
    "and copy the file to all nodes"
)
_NODE_KEYGEN_ADVICE: Final = (
    "run `unisono auth keygen --node` on this node and add the line it prints to the "
    "configuration of all nodes"
)


def load_keyring(
    secure: SecureSettings, cluster: str, config_file: Path, *, single_node: bool
) -> Keyring:
    """Load the cluster key, plus the next and previous keys during a rotation, into a keyring.

    If `single_node` is set and there is no key file, an ephemeral key is generated.

    Raises:
        ConfigError: If a key is missing, invalid or accessible to other users.
    """
    keys = load_authkeys(secure, cluster, config_file, single_node=single_node)
    ring = Keyring(keys.active.keys)
    keys.install_into(ring)
    return ring


def load_authkeys(
    secure: SecureSettings, cluster: str, config_file: Path, *, single_node: bool
) -> Authkeys:
    """Load the same keys as `load_keyring`, but keep the raw secrets that rotation needs."""
    if single_node and not secure.key and not Path(secure.key_file).exists():
        return Authkeys(Authkey.from_bytes(os.urandom(AUTHKEY_BYTES_MIN), cluster))
    active = Authkey.from_bytes(active_authkey(secure, config_file), cluster)
    if secure.key:
        return Authkeys(active)
    path = Path(secure.key_file)
    raw_keys = [read_authkey(file) for file in (next_path(path), previous_path(path))]
    next_key, previous = (Authkey.from_bytes(raw, cluster) if raw else None for raw in raw_keys)
    return Authkeys(active, next_key, previous, read_retired(retired_path(path))).normalized()


def read_retired(path: Path) -> tuple[bytes, ...]:
    """Return the fingerprints of retired keys, or none if the file is missing or corrupt.

    Raises:
        ConfigError: If the file is unreadable or accessible to other users.
    """
    try:
        text = read_key_file(path, _RETIRED_BYTES_MAX)
    except MissingKeyFile:
        return ()
    try:
        kids = [bytes.fromhex(line) for line in text.decode("ascii").split()]
    except ValueError:
        return ()
    return tuple(kid for kid in kids if len(kid) == KID_BYTES)[-KEYS_RETIRED_MAX:]


def active_authkey(linked: LinkedSettings, config_file: Path) -> bytes:
    """Return the configured authkey, which has 128 to 4096 bytes.

    Raises:
        ConfigError: If the key is missing or invalid, or if other users can read it. For an inline
            `totem.key`, the permissions of `config_file` are checked.
    """
    if linked.key:
        check_config_file(config_file, allows_readers=linked.allows_readers)
        text = linked.key.encode("utf-8", "surrogateescape")
        return _check_size(text, f"totem.key in {config_file}")
    raw = read_authkey(Path(linked.key_file), allows_readers=linked.allows_readers)
    if raw is None:
        raise _missing_key_error(linked.key_file)
    return raw


def knet_authkey(knet: KnetSettings, config_file: Path) -> bytes:
    """Return the authkey for knet, which uses only the first 4096 bytes of a longer file.

    Raises:
        ConfigError: If the key is missing, invalid or accessible to other users.
    """
    if knet.key:
        return active_authkey(knet, config_file)
    try:
        raw = read_key_file(
            Path(knet.key_file), AUTHKEY_BYTES_MAX, allows_readers=knet.allows_readers
        )
    except MissingKeyFile as error:
        raise _missing_key_error(knet.key_file) from error
    return _check_size(raw[:AUTHKEY_BYTES_MAX], f"the key file {knet.key_file}")


def _missing_key_error(key_file: str) -> ConfigError:
    return ConfigError(f"the key file {key_file} is missing: {_KEYGEN_ADVICE}")


def read_authkey(path: Path, *, allows_readers: bool = False) -> bytes | None:
    """Return the authkey stored at `path`, or None if the file does not exist.

    Raises:
        ConfigError: If the key has an invalid size or is accessible to other users.
    """
    try:
        raw = read_key_file(path, AUTHKEY_BYTES_MAX, allows_readers=allows_readers)
    except MissingKeyFile:
        return None
    return _check_size(decode_key_file(raw, path), f"the key file {path}")


def load_static_keys(
    secure: SecureSettings, nodes: Sequence[NodeSettings], local_id: NodeId
) -> dict[NodeId, StaticKeys]:
    """Return the static keys for each peer, or an empty dict if per-node keys are not in use.

    Raises:
        ConfigError: If the private key is unusable or a public key in the node list is invalid.
    """
    return derive_static_keys(read_private_key(secure), secure, nodes, local_id)


def read_private_key(secure: SecureSettings) -> bytes:
    """Return this node's private key, or b"" if per-node keys are not in use.

    Raises:
        ConfigError: If the key is missing, invalid or accessible to other users.
    """
    if not secure.private_key_file:
        return b""
    path = Path(secure.private_key_file)
    try:
        secret = read_key_file(path, KEY_BYTES)
    except MissingKeyFile as error:
        raise ConfigError(f"{error}: {_NODE_KEYGEN_ADVICE}") from error
    if len(secret) != KEY_BYTES:
        raise ConfigError(f"invalid private key in {path}: expected exactly {KEY_BYTES} bytes")
    return secret


def derive_static_keys(
    secret: bytes, secure: SecureSettings, nodes: Sequence[NodeSettings], local_id: NodeId
) -> dict[NodeId, StaticKeys]:
    """Pair a result of `read_private_key` with each peer's public key, without any I/O.

    Raises:
        ConfigError: If a public key in the node list is invalid.
    """
    if not secret:
        return {}
    private_key = X25519PrivateKey.from_private_bytes(secret)
    public = private_key.public_key().public_bytes_raw()
    for node in nodes:
        if node.node_id == local_id and node.public_key != public:
            raise ConfigError(
                f"nodelist.node.ust_pubkey of node {local_id} does not match the private key "
                f"in {secure.private_key_file}: expected {encode_public_key(public)}"
            )
        if not _is_usable(private_key, node.public_key):
            raise ConfigError(
                f"nodelist.node.ust_pubkey of node {node.node_id} is not a valid public key: "
                f"{_NODE_KEYGEN_ADVICE}"
            )
    return {
        node.node_id: StaticKeys(secret, node.public_key)
        for node in nodes
        if node.node_id != local_id
    }


def check_keys(settings: Settings, config_file: Path) -> list[str]:
    """Validate the configured keys without writing anything, and return one line per error."""
    secure, knet = settings.transport.secure, settings.transport.knet
    checks: list[Callable[[], object]] = []
    if secure is not None:
        is_single_node = len(settings.nodes) == 1
        checks = [
            partial(
                load_keyring, secure, settings.cluster_name, config_file, single_node=is_single_node
            ),
            partial(load_static_keys, secure, settings.nodes, settings.node_id),
        ]
    elif knet is not None and knet.needs_key:
        checks = [partial(knet_authkey, knet, config_file)]
    errors = []
    for check in checks:
        try:
            check()
        except ConfigError as error:
            errors.append(str(error))
    return errors


def _check_size(authkey: bytes, source: str) -> bytes:
    if not AUTHKEY_BYTES_MIN <= len(authkey) <= AUTHKEY_BYTES_MAX:
        size = str(len(authkey)) if len(authkey) < AUTHKEY_BYTES_MIN else "too many"
        raise ConfigError(
            f"{source} has {size} bytes: expected {AUTHKEY_BYTES_MIN} to {AUTHKEY_BYTES_MAX}"
        )
    return authkey


def _is_usable(private_key: X25519PrivateKey, public: bytes) -> bool:
    """Return False if `public` is a low-order point, which yields a predictable shared secret."""
    try:
        private_key.exchange(X25519PublicKey.from_public_bytes(public))
    except ValueError:
        return False
    return True
