"""Configuration: where the daemon's file is, and how it is read at the start and again later.

Corosync:    corosync exec/main.c (-c, COROSYNC_MAIN_CONFIG_FILE), exec/coroparse.c.
Invariants:  paths are seen from the directory in which the daemon was started, also after it left.
"""

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, TypeAlias

from unisono._base.config.diagnostics import ConfigErrors
from unisono._base.config.environment import PathSetting, choose
from unisono._base.config.key_map import CMAP
from unisono._base.config.load import Loaded, load
from unisono._base.config.reload_interface import ReadConfiguration
from unisono._base.config.settings import Settings, Texts, TransportSettings
from unisono._engine.driver.config_reloader import Load
from unisono._engine.driver.start_checks import find_obstacles, log_obstacles
from unisono._runtime.host import SystemResolver, ThisHost, read_uidgid_files
from unisono._runtime.instance import Instance
from unisono._runtime.logs.routes import log_files

CONFIG_BYTES_MAX: Final = 16 * 1024 * 1024
Files: TypeAlias = tuple[Path, Load]
"""The configuration file, and what reads it again."""


def read_configuration(
    argument: str | None,
    node_id: int | None = None,
    *,
    as_corosync: bool = False,
) -> tuple[Loaded, str]:
    """The configuration and the path it came from. ConfigErrors, also when it is unreadable.

    `as_corosync` is for `config.load`.
    """
    file = choose(PathSetting.MAIN_FILE, os.environ, argument=argument).path
    try:
        with Path(file).open("rb") as stream:
            text = stream.read(CONFIG_BYTES_MAX)
        host = ThisHost(node_id)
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
    return loaded, file


def reader_of(
    file: Path,
    node_id: int | None,
    directory: Path,
    instance: Instance,
    *,
    as_corosync: bool = False,
) -> Load:
    """What reads the configuration again, and refuses one that the next start would refuse."""

    def read(asked: ReadConfiguration) -> Loaded:
        if asked.running is not None:
            loaded = _with_written(asked.running, asked.written, file, as_corosync=as_corosync)
            return with_absolute_paths(loaded, directory)
        loaded = read_configuration(str(file), node_id, as_corosync=as_corosync)[0]
        loaded = with_absolute_paths(loaded, directory)
        if errors := find_obstacles(loaded.settings, instance, file, is_running=True):
            raise ConfigErrors(errors)
        return with_knet_key(loaded, file)

    return read


def _with_written(
    running: Settings, written: Mapping[str, str | None], file: Path, *, as_corosync: bool
) -> Loaded:
    """What holds, with these keys put in. ConfigErrors.

    Neither files nor names are looked up again: what has changed there waits for a reload.
    """
    known = _Known(running)
    main, extra = running.texts or Texts("", ())
    loaded = load(
        main,
        str(file),
        extra,
        known,
        known,
        environ=os.environ,
        written=written,
        as_corosync=as_corosync,
    )
    settings, knet = loaded.settings, loaded.settings.transport.knet
    has_other_files = log_files(settings.logging) != log_files(running.logging)
    if has_other_files and (errors := log_obstacles(settings.logging)):
        raise ConfigErrors(errors)
    if knet is not None and running.transport.knet is not None:
        knet = replace(knet, secret=running.transport.knet.secret)
        settings = replace(settings, transport=replace(settings.transport, knet=knet))
    warnings = [text for text in loaded.warnings if text.startswith(f"{CMAP}:")]
    return replace(loaded, settings=settings, warnings=warnings)


class _Known(SystemResolver, ThisHost):
    """This host and its names as the settings have them that hold."""

    def __init__(self, running: Settings) -> None:
        super().__init__(running.node_id)
        self._hosts: dict[str, list[str]] = {}
        for node in running.nodes:
            for name, address in zip(node.names, node.addresses, strict=False):
                self._hosts.setdefault(name, []).append(address)
            if node.node_id == running.node_id:
                self.addresses = [*filter(None, node.addresses), *self.addresses]

    def resolve(self, name: str, ip_version: str) -> Sequence[str]:
        """The addresses in use."""
        return self._hosts.get(name) or super().resolve(name, ip_version)


def with_absolute_paths(loaded: Loaded, directory: Path) -> Loaded:
    """The same, with the key files' paths seen from this directory."""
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


def with_knet_key(loaded: Loaded, config_file: Path) -> Loaded:
    """The same; with knet, the key's bytes are settings: a reload changes them. ConfigError."""
    transport = loaded.settings.transport
    if transport.knet is None or not transport.knet.needs_key:
        return loaded
    from unisono._engine.driver.key_files import knet_authkey  # with `cryptography`

    knet = replace(transport.knet, secret=knet_authkey(transport.knet, config_file))
    return _with_transport(loaded, replace(transport, knet=knet))


def _with_transport(loaded: Loaded, transport: TransportSettings) -> Loaded:
    return replace(loaded, settings=replace(loaded.settings, transport=transport))
