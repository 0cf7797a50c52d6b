"""The rule by which a node's configuration replaces the settings of the cluster."""

from hashlib import sha256

from unisono.ais.services.state import State
from unisono.ais.wire.objects import (
    Settings,
)
from unisono.ais.wire.records import encode


class LocalSettings:
    """The cluster-wide settings in this node's configuration, and when they replace the state's."""

    def __init__(self, settings: Settings, *, is_trusted: bool) -> None:
        self._settings = settings
        self.is_trusted = is_trusted
        """Whether this node may change the cluster's settings."""
        self.encoded = encode(settings)
        self.digest = sha256(self.encoded).digest()

    def should_replace(self, state: State) -> bool:
        """Return True if the local settings should replace the cluster's, and may do so.

        Settings are stored with the state. An operator who edits every file and restarts the
        daemons expects that to take effect, even without a new `ais.version`.
        """
        ours, theirs = self._settings, state.context.settings
        if ours.version != theirs.version:
            return self.is_trusted and ours.version > theirs.version
        return self.is_trusted and ours != theirs and state.daemons.agree_on_settings(self.digest)

    def conflict_with(self, settings: Settings) -> bool:
        """Return True if `settings` differ from the local ones but have the same version."""
        return settings.version == self._settings.version and settings != self._settings
