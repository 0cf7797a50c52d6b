"""Where an embedded member keeps its keys once they have been rotated. The methods block.

The configured key is often read-only: a mounted secret, a variable, or a file outside the service's
sandbox. The keys are therefore saved in the data directory, and the configured file is updated only
if the member can replace it. The saved keys apply for as long as the configured key is one of them
or of their predecessors. Any other key is an operator's replacement, and takes precedence.
"""

import logging
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.crypto import KID_BYTES
from unisono._base.errors import ConfigError
from unisono._os.linux.files import create_directory
from unisono._os.linux.key_file import read_key_file, remove_key_file, write_key_file
from unisono.engine.config.settings import SecureSettings
from unisono.engine.driver.key_files import load_authkeys
from unisono.engine.driver.keyring_driver import write_keys
from unisono.engine.net.ust.authkeys import Authkey, Authkeys
from unisono.store.server.keyring import Keyring

SAVED_KEY: Final = Path("keys", "cluster.key")
ORIGIN: Final = "origin"
"""The file that identifies the configured key. It is written last, and validates the saved keys."""


class MemberKeyStore:
    """A `KeyStore` that also keeps the member's `Keyring` current."""

    def __init__(self, keyring: Keyring, data_dir: Path | None) -> None:
        """Load the keys. Raises ConfigError."""
        self._keyring, source = keyring, keyring.source
        self.keys = self._read(source)
        self._origin = self.keys.active.keys.authkey_id
        self._key_file = source if isinstance(source, Path) and _can_replace(source) else None
        self._saved_file = data_dir and data_dir / SAVED_KEY
        self._saved = self._read_saved(self._saved_file) if self._saved_file else None
        self.path = self._saved_file or self._key_file or Path()
        keyring.file = self._key_file or self._saved_file
        if self._saved and self._saved != self.keys:
            self.keys = self._saved
            self._update_key_file(self.keys)

    def on_change(self, keys: Authkeys) -> None:
        """Pass the keys on to the rest of the member. This runs on the event loop."""
        roles = {"active": keys.active, "next": keys.next, "previous": keys.previous}
        self._keyring.update({role: key.raw for role, key in roles.items() if key})

    def store(self, keys: Authkeys) -> None:
        """Write the keys, if there is a place for them. Raises ConfigError or OSError."""
        if path := self._saved_file:
            create_directory(path.parent)
            if self._saved is None:
                remove_key_file(path.with_name(ORIGIN))
            write_keys(path, keys, self._saved)
            write_key_file(path.with_name(ORIGIN), self._origin, replace=True)
            self._saved = keys
        self._update_key_file(keys)

    def _update_key_file(self, keys: Authkeys) -> None:
        if path := self._key_file:
            try:
                write_keys(path, keys, self._read(path))
            except (ConfigError, OSError) as error:
                if self._saved_file is None:
                    raise
                self._keyring.file, self._key_file = self._saved_file, None
                logging.getLogger("unisono").warning("Cannot update %s: %s", path, error)

    def _read_saved(self, path: Path) -> Authkeys | None:
        if not os.access(path.with_name(ORIGIN), os.F_OK):
            return None
        saved, configured = self._read(path), self.keys.active.kid
        is_known = saved.find(configured) or configured in saved.retired
        origin = read_key_file(path.with_name(ORIGIN), KID_BYTES)
        return saved if is_known or origin == self._origin else None

    def _read(self, source: Path | bytes) -> Authkeys:
        cluster = self._keyring.cluster
        if isinstance(source, bytes):
            return Authkeys(Authkey.from_bytes(source, cluster))
        secure = SecureSettings(key_file=str(source))
        return load_authkeys(secure, cluster, source, single_node=False)


def _can_replace(path: Path) -> bool:
    """Return True if the file is this user's own, and neither a symbolic link nor a mount."""
    with suppress(OSError):
        status = path.lstat()
        is_own = status.st_uid == os.geteuid() and status.st_dev == path.parent.stat().st_dev
        is_read_only = os.statvfs(path).f_flag & os.ST_RDONLY or not os.access(path.parent, os.W_OK)
        return is_own and not (is_read_only or path.is_symlink())
    return False
