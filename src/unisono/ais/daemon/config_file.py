"""Loading of the configuration file and the group keys.

A key file that other users can read is rejected. Relative paths are resolved against the directory
in which the daemon was started.
"""

from pathlib import Path
from typing import Final, NamedTuple

from unisono._base.config.grammar import ConfigErrors
from unisono._base.errors import ConfigError
from unisono._base.limits import CONFIG_BYTES_MAX
from unisono._daemon.host import SystemResolver, warn_of_untrusted
from unisono.ais.services.configuration import load
from unisono.ais.services.settings import DaemonSettings
from unisono.replication.sealed.group import read_group_keys

DEFAULT_FILE: Final = "/etc/unisono-aisd.conf"


class Configuration(NamedTuple):
    """The daemon's settings and keys, with any warnings from loading them."""

    settings: DaemonSettings
    secrets: tuple[bytes, ...]
    """The current group key, followed by the next or previous one during key rotation."""
    warnings: list[str]


def read_configuration(path: Path, directory: Path) -> Configuration:
    """Read and validate the configuration and its keys.

    Raises:
        ConfigErrors: If a file is unreadable or invalid.
    """
    try:
        with path.open("rb") as stream:
            text = stream.read(CONFIG_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigErrors([f"cannot read {path}: {error.strerror}"]) from error
    settings, warnings = load(text, str(path), SystemResolver())
    warnings += warn_of_untrusted(path)
    if settings.state_dir:
        settings = settings._replace(state_dir=str(directory / settings.state_dir))
    try:
        return Configuration(settings, read_group_keys(directory / settings.key_file), warnings)
    except ConfigError as error:
        raise ConfigErrors([str(error)]) from error
