"""Loading of the configuration file, at start-up and on reload.

Relative paths are resolved against the directory in which the daemon was started, even after it has
changed directory. See Corosync's exec/main.c (-c, COROSYNC_MAIN_CONFIG_FILE) and exec/coroparse.c.
"""

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, TypeAlias

from unisono._base.config.grammar import ConfigErrors
from unisono._daemon.host import LocalHost, SystemResolver, read_uidgid_files, warn_of_untrusted
from unisono._daemon.instance import Instance
from unisono._daemon.logs import log_files
from unisono.engine.config.environment import PathSetting, resolve_path
from unisono.engine.config.key_map import CMAP
from unisono.engine.config.load import LoadedConfig, load
from unisono.engine.config.reload_interface import ReadConfiguration
from unisono.engine.config.settings import ConfigTexts, Settings, TransportSettings
from unisono.engine.driver.config_reloader import Load
from unisono.engine.driver.start_checks import (
    StartErrors,
    find_key_errors,
    find_log_file_errors,
    find_path_errors,
)

CONFIG_BYTES_MAX: Final = 16 * 1024 * 1024
Files: TypeAlias = tuple[Path, Load]
"""The path of the configuration file and the function that reloads it."""


def read_configuration(
    argument: str | None,
    node_id: int | None = None,
    *,
    as_corosync: bool = False,
) -> tuple[LoadedConfig, str]:
    """Load the configuration and return it together with the path that it was read from.

    Args:
        argument: The path given on the command line, if any.
        node_id: This host's node ID, if given explicitly.
        as_corosync: Whether to apply Corosync's defaults; see `config.load`.

    Raises:
        ConfigErrors: If the file is unreadable or invalid.
    """
    file = resolve_path(PathSetting.MAIN_FILE, os.environ, argument=argument).path
    try:
        with Path(file).open("rb") as stream:
            text = stream.read(CONFIG_BYTES_MAX)
        host = LocalHost(node_id)
    except OSError as error:
        raise ConfigErrors([f"unisonod: cannot read {file}: {error.strerror}"]) from error
    extra = read_uidgid_files(file)
    loaded = load(
        text,
        file,
        extra,
        SystemResolver(),
        host,
        environ=os.environ,
        as_corosync=as_corosync,
    )
    warnings = warn_of_untrusted(file, Path(file).parent / "uidgid.d", *dict(extra))
    return replace(loaded, warnings=[*loaded.warnings, *warnings]), file


def make_config_loader(
    file: Path,
    node_id: int | None,
    directory: Path,
    instance: Instance,
    *,
    as_corosync: bool = False,
) -> Load:
    """Return a function that reloads the configuration and rejects one with unusable keys."""

    def read(request: ReadConfiguration) -> LoadedConfig:
        if request.running is not None:
            loaded = _apply_cmap_writes(
                request.running, request.written, file, as_corosync=as_corosync
            )
            return with_absolute_paths(loaded, directory)
        loaded = read_configuration(str(file), node_id, as_corosync=as_corosync)[0]
        loaded = with_absolute_paths(loaded, directory)
        if errors := find_key_errors(loaded.settings, file):
            raise StartErrors(errors)
        # These do not stop a running daemon, so they must not keep a new node out.
        errors = find_path_errors(loaded.settings, instance)
        warnings = [*loaded.warnings, *(f"the next start would fail: {text}" for text in errors)]
        return with_knet_key(replace(loaded, warnings=warnings), file)

    return read


def _apply_cmap_writes(
    running: Settings, written: Mapping[str, str | None], file: Path, *, as_corosync: bool
) -> LoadedConfig:
    """Return the running configuration with the CMAP keys in `written` applied.

    Files and host names are not read again; changes to them take effect on the next reload.

    Raises:
        ConfigErrors: If the resulting configuration is invalid.
    """
    host = _RunningHost(running)
    main, extra = running.texts or ConfigTexts("", ())
    loaded = load(
        main,
        str(file),
        extra,
        host,
        host,
        environ=os.environ,
        written=written,
        as_corosync=as_corosync,
    )
    settings, knet = loaded.settings, loaded.settings.transport.knet
    log_files_changed = log_files(settings.logging) != log_files(running.logging)
    if log_files_changed and (errors := find_log_file_errors(settings.logging)):
        raise ConfigErrors(errors)
    if knet is not None and running.transport.knet is not None:
        knet = replace(knet, secret=running.transport.knet.secret)
        settings = replace(settings, transport=replace(settings.transport, knet=knet))
    warnings = [text for text in loaded.warnings if text.startswith(f"{CMAP}:")]
    return replace(loaded, settings=settings, warnings=warnings)


class _RunningHost(SystemResolver, LocalHost):
    """A resolver and host description that answer from the running settings."""

    def __init__(self, running: Settings) -> None:
        super().__init__(running.node_id)
        self._hosts: dict[str, list[str]] = {}
        for node in running.nodes:
            for name, address in zip(node.names, node.addresses, strict=False):
                if address:
                    self._hosts.setdefault(name, []).append(address)
            if node.node_id == running.node_id:
                self.addresses = [*filter(None, node.addresses), *self.addresses]

    def resolve(self, name: str, ip_version: str) -> Sequence[str]:
        """Return the addresses in use for `name`, falling back to the system resolver."""
        return self._hosts.get(name) or super().resolve(name, ip_version)


def with_absolute_paths(loaded: LoadedConfig, directory: Path) -> LoadedConfig:
    """Return `loaded` with its key file paths resolved against `directory`."""
    transport = loaded.settings.transport
    secure, knet = transport.secure, transport.knet
    if secure is not None:
        private = secure.private_key_file
        secure = replace(
            secure,
            key_file=str(directory / secure.key_file),
            private_key_file=str(directory / private) if private else "",
        )
    if knet is not None:
        knet = replace(knet, key_file=str(directory / knet.key_file))
    return _with_transport(loaded, replace(transport, secure=secure, knet=knet))


def with_knet_key(loaded: LoadedConfig, config_file: Path) -> LoadedConfig:
    """Return `loaded` with the knet key read into the settings, so that a reload can change it.

    Raises:
        ConfigError: If the key is missing, invalid or accessible to other users.
    """
    transport = loaded.settings.transport
    if transport.knet is None or not transport.knet.needs_key:
        return loaded
    from unisono.engine.driver.key_files import knet_authkey  # imports `cryptography`

    knet = replace(transport.knet, secret=knet_authkey(transport.knet, config_file))
    return _with_transport(loaded, replace(transport, knet=knet))


def _with_transport(loaded: LoadedConfig, transport: TransportSettings) -> LoadedConfig:
    return replace(loaded, settings=replace(loaded.settings, transport=transport))
