"""unisono-fenced: its command line, and what its process serves.

Interface:   fence_virtd(8)'s options; SIGHUP reads the configuration again, SIGTERM ends it.
Corosync:    fence-agents agents/virt/server/main.c, options.c.
Invariants:  `-t` only reads; every refusal is a line and an exit status.
"""

import argparse
import sys
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from unisono._base.version import VERSION
from unisono._client.discovery import fenced_endpoint
from unisono._fencing.core.schema import BACKENDS, LISTENERS
from unisono._fencing.daemon.config_file import DEFAULT_FILE, Configuration, read_configuration
from unisono._fencing.daemon.first_configuration import add_questions, write_first_configuration
from unisono._fencing.daemon.service import FencingService
from unisono._linux.listen_socket import ListenError
from unisono._linux.memory import disable_core_dumps
from unisono._linux.qb.endpoint import Endpoint
from unisono._runtime.arguments import DaemonParser, exit_statuses
from unisono._runtime.daemon import (
    STATUS_TRY_AGAIN,
    Daemon,
    Refused,
    Running,
)
from unisono._runtime.logs.log_messages import Level
from unisono._runtime.status_server import StatusServer

NAME: Final = "unisono-fenced"
EXIT_STATUSES: Final = exit_statuses(
    NAME,
    {STATUS_TRY_AGAIN: "an address or a port is not available; the same start may succeed later"},
)


def build_parser() -> argparse.ArgumentParser:
    """The command line."""
    parser = DaemonParser(
        NAME,
        "The host daemon for fencing: switches virtual machines when their cluster asks for it.\n"
        "It takes the place of fence_virtd.",
        EXIT_STATUSES,
    )
    add = parser.add_argument
    add("-F", dest="foreground", action="store_true", help="stay in the foreground")
    add("-f", dest="config", metavar="FILE", help=f"configuration file (default {DEFAULT_FILE})")
    add("-d", dest="debug", type=int, metavar="LEVEL", help="other than 0: log more")
    add("-p", dest="pid_file", metavar="PATH", help=f"pid file (default /run/{NAME}.pid)")
    add("-w", dest="wait", action="store_true", help="accepted: hypervisors are always waited for")
    add("-l", dest="list", action="store_true", help="list the kinds of listeners and backends")
    add("-t", dest="test", action="store_true", help="check the configuration and exit")
    add("-v", dest="version", action="store_true", help="print the version and exit")
    add("-c", dest="write", action="store_true", help="write a configuration file and a key")
    add("--instance", metavar="DIR",
        help="directory for state and sockets, to run several daemons on one machine")  # fmt: skip
    add_questions(parser)
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run `unisono-fenced`; the exit status."""
    options = build_parser().parse_args(arguments)
    if options.version:
        print(f"{NAME} {VERSION}")
        return 0
    if options.list:
        print(f"listeners: {', '.join(LISTENERS)}\nbackends: {', '.join(BACKENDS)}")
        return 0
    goal, in_front = "ready for requests", options.foreground
    daemon = Daemon(NAME, options.instance, in_front=in_front, goal=goal, pid_file=options.pid_file)
    return daemon.run(partial(_start, options))


def _start(options: argparse.Namespace, daemon: Daemon) -> int:
    if options.write:
        print(write_first_configuration(options))
        return 0
    path = daemon.started_in / (options.config or DEFAULT_FILE)
    read = partial(_read, path, daemon.started_in, options.debug)
    configuration = read()
    if options.test:
        for warning in configuration.warnings:
            print(f"{warning} (warning)", file=sys.stderr)
        print(f"{path}: good")
        return 0
    settings = configuration.settings
    daemon.in_front = daemon.in_front or settings.foreground
    state_dir = daemon.instance.directory or daemon.started_in / settings.state_dir
    daemon.detach(str(state_dir), option="fence_virtd.state_dir")
    serve = partial(_serve, configuration, read, state_dir, daemon.instance.directory)
    return daemon.serve(serve, settings.logging)


def _read(path: Path, directory: Path, debug: int | None) -> Configuration:
    configuration = read_configuration(path, directory)
    if not debug:
        return configuration
    settings = configuration.settings
    logging = replace(settings.logging, debug="on")
    return configuration._replace(settings=replace(settings, logging=logging))


async def _serve(
    configuration: Configuration,
    read: partial[Configuration],
    state_dir: Path,
    instance: Path | None,
    running: Running,
) -> int:
    """Serve until a signal comes; the exit status. ConfigError, Refused at start."""
    log = running.log
    if refused := disable_core_dumps():
        log.write(Level.WARNING, "MAIN", f"Core files may show keys: {refused}")
    log.write(Level.NOTICE, "MAIN", f"{NAME} {VERSION} starting up")
    try:
        service = FencingService(configuration, state_dir, log, read, instance)
    except OSError as error:
        raise Refused(f"cannot read the requests served before: {error}") from error
    status = None
    try:
        with running.signals(service.stop, service.hang_up):
            service.start()
            status = _open_status(fenced_endpoint(instance), service, running)
            running.started(service.ready, service.work)
            return await service.stopped
    finally:
        if status is not None:
            status.close()
        await service.close()


def _open_status(
    endpoint: Endpoint, service: FencingService, running: Running
) -> StatusServer | None:
    """The daemon is of use without it, too."""
    path = endpoint.path
    assert path is not None
    try:
        path.parent.mkdir(mode=0o755, exist_ok=True)
        return StatusServer(path, service.status)
    except (OSError, ListenError) as error:
        running.log.write(Level.WARNING, "MAIN", f"No metrics: {error}")
        return None
