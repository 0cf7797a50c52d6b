"""The key of a member beside a daemon, if its options name none.

It is derived from the ring's authkey, which all nodes have and the daemon's clients cannot read.
That happens once: a key that followed the authkey would differ between the members that have
started before and after a rotation.
"""

import os
import pwd
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.config.grammar import parse
from unisono._base.crypto import (
    AUTHKEY_BYTES_MAX,
    AUTHKEY_BYTES_MIN,
    derive_member_key,
    expand_hex_key,
)
from unisono._base.errors import ConfigError, StorageError, UnisonoError
from unisono._os.linux.key_file import KEY_BYTES, read_key_file, write_key_file
from unisono._os.text_file import read_text
from unisono._os.trusted_path import Role, check_path
from unisono.engine.client.cmap_client import count_configured_nodes
from unisono.engine.config.environment import MAIN_FILE_DEFAULT
from unisono.engine.config.schema import directive
from unisono.replication.storage.layout import LogFiles
from unisono.replication.storage.verification import read_witness
from unisono.store.server.keyring import KEY_LEVEL

FILE_NAME: Final = "unisono-member.key"


def locate_key(instance: Path | None) -> Path:
    """Return the path of the key, which is beside the daemon's configuration."""
    return _locate_configuration(instance).with_name(FILE_NAME)


def ensure_key(instance: Path | None, owner: pwd.struct_passwd | None = None) -> None:
    """Derive the key unless it exists, and give it to `owner`. Blocks; raises ConfigError."""
    path = locate_key(instance)
    try:
        check_path(path.parent, Role.DIRECTORY)
        if not os.path.lexists(path):
            key = _choose_key(instance)
            with suppress(FileExistsError):
                write_key_file(path, key, replace=False)
        if owner is not None:  # also a copy from another node
            os.chown(path, owner.pw_uid, owner.pw_gid, follow_symlinks=False)
    except OSError as error:
        raise ConfigError(f"cannot create {path}: {error.strerror}") from error


def may_lack_key(data_dir: Path) -> bool:
    """Return False if the member surely needs a key, which saves loading its data to find out."""
    files = LogFiles(data_dir)
    with suppress(OSError, StorageError):  # loading reports it
        witness = read_witness(files.witness)
        if witness and witness.manifest and (metadata := witness.manifest.metadata):
            return metadata.level < KEY_LEVEL
    return os.path.lexists(files.database)


def _locate_configuration(instance: Path | None) -> Path:
    default = Path(MAIN_FILE_DEFAULT)
    return instance.absolute() / default.name if instance else default


def _choose_key(instance: Path | None) -> bytes:
    try:
        return derive_member_key(_read_authkey(_locate_configuration(instance)))
    except ConfigError:
        with suppress(UnisonoError):
            if count_configured_nodes(instance) == 1:  # no other node has to arrive at the same
                return os.urandom(KEY_BYTES)
        raise


def _read_authkey(configuration: Path) -> bytes:
    """Find the authkey in the file, not in CMAP, so that no client has a say in the choice."""
    totem: dict[str, str] = {}
    with suppress(FileNotFoundError):
        entries = parse(read_text(configuration), str(configuration)).entries
        totem = {each.key: each.value for each in entries if each.path == "totem"}
    if "key" in totem and not totem.get("keyfile"):
        raise ConfigError(f"{configuration} has totem.key, which Corosync shows to its clients")
    path = Path(totem.get("keyfile") or directive("totem.keyfile").default_text)
    authkey = expand_hex_key(read_key_file(path, AUTHKEY_BYTES_MAX))
    if len(authkey) < AUTHKEY_BYTES_MIN:
        raise ConfigError(f"{path} has {len(authkey)} bytes: expected {AUTHKEY_BYTES_MIN} or more")
    return authkey[:AUTHKEY_BYTES_MAX]
