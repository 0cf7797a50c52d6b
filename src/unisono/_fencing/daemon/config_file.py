"""The configuration file and the key files that it names.

Corosync:    fence_virtd(8), -f; fence-agents agents/virt/server/config.c, simple_auth.c.
Invariants:  a key that others can read is refused with the command that mends it; relative paths
             are seen from the directory in which the daemon was started.
"""

from collections.abc import Iterable
from importlib.util import find_spec
from pathlib import Path
from typing import Final, NamedTuple

from unisono._base.config.diagnostics import ConfigErrors
from unisono._base.errors import ConfigError
from unisono._base.limits import CONFIG_BYTES_MAX
from unisono._fencing.core.configuration import load
from unisono._fencing.core.proof import Key
from unisono._fencing.core.settings import (
    FencingSettings,
    KeySettings,
    SerialSettings,
    SignedSettings,
)
from unisono._fencing.wire.protocol import KEY_BYTES_MAX
from unisono._linux.key_file import MissingKeyFile, read_key_file

LIBVIRT_MISSING: Final = (
    "libvirt needs one more package: pip install 'unisono[libvirt]', with Debian's libvirt-dev, "
    "pkg-config and gcc"
)
DEFAULT_FILE: Final = "/etc/fence_virt.conf"
NO_KEY: Final = Key("", b"")
"""For a listener that wants none."""


class Configuration(NamedTuple):
    """What the daemon goes by; keys by the name of their listener, or of their machine."""

    settings: FencingSettings
    keys: dict[str, list[Key]]
    warnings: list[str]


def read_configuration(path: Path, directory: Path) -> Configuration:
    """Read and check everything that a start needs. ConfigErrors."""
    try:
        with path.open("rb") as stream:
            text = stream.read(CONFIG_BYTES_MAX + 1).decode("utf-8", "surrogateescape")
    except OSError as error:
        hint = "; `unisono-fenced -c` writes one" if isinstance(error, FileNotFoundError) else ""
        raise ConfigErrors([f"cannot read {path}: {error.strerror}{hint}"]) from error
    settings, warnings = load(text, str(path))
    errors: list[str] = []
    machines = [
        key for each in settings.keys for key in _read_keys(each, directory, errors, warnings)
    ]
    keys: dict[str, list[Key]] = {}
    for listener in settings.listeners:
        if isinstance(listener, SignedSettings):
            common = [listener.key] if listener.key else []
            own = [key for each in common for key in _read_keys(each, directory, errors, warnings)]
            keys[listener.name] = [*own, *machines] or [NO_KEY]
    errors += _missing_packages(settings)
    if errors:
        raise ConfigErrors(list(dict.fromkeys(errors)))
    return Configuration(settings, keys, list(dict.fromkeys(warnings)))


def _read_keys(
    settings: KeySettings, directory: Path, errors: list[str], warnings: list[str]
) -> Iterable[Key]:
    for file in settings.files:
        path = directory / file
        try:
            secret = read_key_file(path, KEY_BYTES_MAX)
        except MissingKeyFile as error:
            command = f"unisono-fenced -c --key-file {path}"
            errors.append(f"{error}: copy it from another host, or make one with `{command}`")
            continue
        except ConfigError as error:
            errors.append(str(error))
            continue
        if not secret:
            errors.append(f"the key file {path} is empty")
            continue
        if len(secret) != KEY_BYTES_MAX:
            size = len(secret) if len(secret) < KEY_BYTES_MAX else "more"
            warnings.append(
                f"the key file {path} has {size} bytes; a safe key has {KEY_BYTES_MAX} random ones"
            )
        yield Key(settings.name, secret[:KEY_BYTES_MAX])


def _missing_packages(settings: FencingSettings) -> list[str]:
    needs_libvirt = any(each.kind == "libvirt" for each in settings.backends) or any(
        isinstance(each, SerialSettings) for each in settings.listeners
    )
    if needs_libvirt and find_spec("libvirt") is None:
        return [LIBVIRT_MISSING]
    return []
