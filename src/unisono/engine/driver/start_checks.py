"""Read-only checks for conditions that would prevent the daemon from starting.

`unisonod -t` uses them to reject a configuration with which the next start would fail. They never
write a file or bind a socket. `corosync -t`, by contrast, only parses the configuration.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from unisono._base.conditions import needs_root
from unisono._base.config.grammar import ConfigErrors
from unisono._base.config.log_settings import LoggingSettings
from unisono._base.text import format_command
from unisono._daemon.instance import Instance
from unisono._daemon.logs import log_files
from unisono._os.linux.endpoint_server import check_instance_directory
from unisono._os.linux.interfaces import is_port_taken, needs_privileges
from unisono._os.linux.process import lock_holder
from unisono._os.trusted_path import Role, explain_distrust
from unisono.engine.config.settings import UDP, Settings

STATE_FILES: Final = ("ringid_*", "ev_tracking")


class StartErrors(ConfigErrors):
    """The configuration is valid, but the keys that it names are unusable."""


def find_startup_errors(settings: Settings, instance: Instance, config_file: Path) -> list[str]:
    """Return a message for each problem that would prevent the daemon from starting."""
    errors = find_key_errors(settings, config_file) + find_path_errors(settings, instance)
    if lock_holder(str(instance.pid_file)) is None:
        errors += _find_port_errors(settings)
    return errors


def find_key_errors(settings: Settings, config_file: Path) -> list[str]:
    """Return a message for each key that is missing, invalid or exposed."""
    if settings.transport.linked is None:
        return []
    from unisono.engine.driver.key_files import check_keys  # imports `cryptography`

    return list(check_keys(settings, config_file))


def find_path_errors(settings: Settings, instance: Instance) -> list[str]:
    """Return a message for each directory or file that the daemon could not write."""
    errors: list[str] = []
    directory = Path(instance.state_dir(settings.state_dir))
    if reason := _check_directory(directory) or explain_distrust(
        directory, Role.DIRECTORY, STATE_FILES
    ):
        errors.append(f"state directory {directory}: {reason}")
    elif instance.directory is not None and directory.is_dir():
        try:
            check_instance_directory(directory)
        except OSError as error:
            errors.append(f"instance directory {directory}: {error.strerror}")
    if instance.directory is None and (reason := _check_file(instance.pid_file)):
        errors.append(f"pid file {instance.pid_file}: {reason}")
    return errors + find_log_file_errors(settings.logging)


def find_log_file_errors(settings: LoggingSettings) -> list[str]:
    """Return a message for each log file that cannot be written."""
    reasons = {path: _check_file(Path(path)) for path in log_files(settings)}
    return [f"log file {path}: {reason}" for path, reason in reasons.items() if reason]


def _find_port_errors(settings: Settings) -> Iterator[str]:
    transport = settings.transport
    ports = [(transport.bind_address, transport.port)]
    if transport.linked is not None:
        local_node = next(node for node in settings.nodes if node.node_id == settings.node_id)
        ports = [(local_node.addresses[link.number], link.port) for link in transport.linked.links]
    for address, port in ports:
        if not address:  # the name of this link does not resolve yet
            continue
        if needs_privileges(port):
            yield needs_root(
                f"port {port} requires privileges; choose a mcastport of 1026 or higher"
            )
        # multicast ports can be shared
        elif transport.kind != UDP and is_port_taken(address, port):
            yield (
                f"port {port} of {address} is in use by another program; stop it, or choose "
                "another address or mcastport"
            )


def _check_directory(path: Path) -> str:
    """Return why `path` is unusable as a directory, or "" if it is usable.

    The daemon creates a missing directory, but not its parents.
    """
    if path.is_dir():
        return "" if _is_writable(path) else _permission_error(path)
    if path.exists():
        return "not a directory"
    if not path.parent.is_dir():
        return f"does not exist; run `{format_command('mkdir -p', path)}`"
    command = format_command("mkdir", path)
    problem = needs_root(f"does not exist; run `{command}` as root")
    return "" if _is_writable(path.parent) else problem


def _check_file(path: Path) -> str:
    if path.is_dir():
        return "is a directory"
    if path.exists():
        return "" if os.access(path, os.W_OK, effective_ids=True) else _permission_error(path)
    reason = _check_directory(path.parent)
    return f"directory {path.parent}: {reason}" if reason else ""


def _is_writable(directory: Path) -> bool:
    return os.access(directory, os.W_OK | os.X_OK, effective_ids=True)


def _permission_error(path: Path) -> str:
    if os.statvfs(path).f_flag & os.ST_RDONLY:
        return "the file system is read-only"
    return needs_root(f"uid {os.geteuid()} has no write permission for {path}")
