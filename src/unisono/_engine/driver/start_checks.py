"""Start checks: what would keep the daemon from starting, found by looking.

Corosync:    corosync -t, which reads the configuration file and no more.
Invariants:  `unisonod -t` and a reload accept only what the next start accepts.
Must not:    makes or writes a file, binds a socket.
"""

import os
from collections.abc import Iterator
from pathlib import Path

from unisono._base.config.settings import UDP, LoggingSettings, Settings
from unisono._linux.ports import is_port_taken, needs_privileges
from unisono._linux.process import holder_of
from unisono._linux.qb.endpoint import check_instance_directory
from unisono._runtime.instance import Instance
from unisono._runtime.logs.routes import log_files


def find_obstacles(
    settings: Settings, instance: Instance, config_file: Path, *, is_running: bool = False
) -> list[str]:
    """One line for each; `is_running`: the daemon that asks has the sockets already."""
    found: list[str] = []
    if settings.transport.linked is not None:
        from unisono._engine.driver.key_files import check_keys  # with `cryptography`

        found += check_keys(settings, config_file)
    directory = Path(instance.state_dir(settings))
    if reason := _why_no_directory(directory):
        found.append(f"state directory {directory}: {reason}")
    if instance.directory is not None and directory.is_dir():
        try:
            check_instance_directory(directory)
        except OSError as error:
            found.append(f"instance directory {directory}: {error.strerror}")
    if instance.directory is None and (reason := _why_no_file(instance.pid_file)):
        found.append(f"pid file {instance.pid_file}: {reason}")
    found += log_obstacles(settings.logging)
    if not is_running and holder_of(str(instance.pid_file)) is None:
        found += _port_obstacles(settings)
    return found


def log_obstacles(settings: LoggingSettings) -> list[str]:
    """Those in the way of log files."""
    reasons = {path: _why_no_file(Path(path)) for path in log_files(settings)}
    return [f"log file {path}: {reason}" for path, reason in reasons.items() if reason]


def _port_obstacles(settings: Settings) -> Iterator[str]:
    transport = settings.transport
    ports = [(transport.bind_address, transport.port)]
    if transport.linked is not None:
        own = next(node for node in settings.nodes if node.node_id == settings.node_id)
        ports = [(own.addresses[link.number], link.port) for link in transport.linked.links]
    for address, port in ports:
        if needs_privileges(port):
            yield f"port {port} needs privileges; choose a mcastport of 1026 or more"
        elif transport.kind != UDP and is_port_taken(address, port):  # its sockets may share one
            yield (
                f"port {port} of {address} is in use by another program; stop that, or choose "
                "another address or mcastport"
            )


def _why_no_directory(path: Path) -> str:
    """Why it can neither be used nor made; the start makes one level, not a whole path."""
    if path.is_dir():
        return "" if _may_write(path) else _no_right(path)
    if path.exists():
        return "it is not a directory"
    if not path.parent.is_dir():
        return f"it is missing; run `mkdir -p {path}`"
    return "" if _may_write(path.parent) else f"it is missing; run `mkdir {path}` as root"


def _why_no_file(path: Path) -> str:
    if path.is_dir():
        return "it is a directory"
    if path.exists():
        return "" if os.access(path, os.W_OK, effective_ids=True) else _no_right(path)
    reason = _why_no_directory(path.parent)
    return f"directory {path.parent}: {reason}" if reason else ""


def _may_write(directory: Path) -> bool:
    return os.access(directory, os.W_OK | os.X_OK, effective_ids=True)


def _no_right(path: Path) -> str:
    return f"uid {os.geteuid()} may not write to {path}, or its file system is read-only"
