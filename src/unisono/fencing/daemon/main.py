"""Command line and start-up of unisono-fenced.

The options follow fence_virtd(8) (main.c and options.c in fence-agents' agents/virt/server). SIGHUP
reloads the configuration and SIGTERM stops the daemon. `-t` has no side effects, and start-up
errors are reported as messages with an exit status.
"""

import argparse
import sys
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError
from unisono._base.log_events import Level
from unisono._base.version import VERSION
from unisono._daemon.arguments import DaemonParser, exit_statuses
from unisono._daemon.daemon import STATUS_TRY_AGAIN, Daemon, RunningDaemon, StartupError
from unisono._os.linux.memory import disable_core_dumps
from unisono.fencing.core.schema import BACKENDS, LISTENERS
from unisono.fencing.daemon.config_file import DEFAULT_FILE, Configuration, read_configuration
from unisono.fencing.daemon.host_claim import choose_name, claim
from unisono.fencing.daemon.initial_config import add_config_options, write_initial_config
from unisono.fencing.daemon.service import FencingService
from unisono.fencing.daemon.state_format import STATE_FILES, check_state_format
from unisono.fencing.paths import fenced_endpoint

NAME: Final = "unisono-fenced"
EXIT_STATUSES: Final = exit_statuses(
    NAME,
    {STATUS_TRY_AGAIN: "an address or port is unavailable; retrying later may succeed"},
)


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser."""
    parser = DaemonParser(
        NAME,
        "Host daemon that powers virtual machines off and on at the request of fence agents.\nIt "
        "replaces fence_virtd.",
        EXIT_STATUSES,
    )
    add = parser.add_argument
    add("-F", dest="foreground", action="store_true", help="stay in the foreground")
    add("-f", dest="config", metavar="FILE", help=f"configuration file (default {DEFAULT_FILE})")
    add(
        "-d", dest="debug", type=int, metavar="LEVEL", help="enable debug logging if LEVEL is not 0"
    )
    add("-p", dest="pid_file", metavar="PATH",
        help=f"pid file (default /run/{NAME}.pid); another one, together with -f NAME.conf, starts "
        "a further daemon on this host")  # fmt: skip
    add(
        "-w",
        dest="wait",
        action="store_true",
        help="ignored: the daemon always waits for hypervisors",
    )
    add(
        "-l", dest="list", action="store_true", help="list the available listener and backend types"
    )
    add("-t", dest="test", action="store_true", help="check the configuration and exit")
    add("--protect-keys", action="store_true", help="like -t, but also make the key files private")
    add("--no-listeners", action="store_true",
        help="accept no requests from agents; used by `unisono fence hook remove`")  # fmt: skip
    add("-v", dest="version", action="store_true", help="print the version and exit")
    add("-c", dest="write", action="store_true", help="write a configuration file and a key")
    add("--instance", metavar="DIR",
        help="directory for state and sockets, to run several daemons on one host")  # fmt: skip
    add_config_options(parser)
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run `unisono-fenced` and return its exit status."""
    options = build_parser().parse_args(arguments)
    if options.version:
        print(f"{NAME} {VERSION}")
        return 0
    if options.list:
        print(f"listeners: {', '.join(LISTENERS)}\nbackends: {', '.join(BACKENDS)}")
        return 0
    ready_state, foreground = "ready for requests", options.foreground
    daemon = Daemon(
        NAME,
        options.instance,
        foreground=foreground,
        ready_state=ready_state,
        pid_file=options.pid_file,
    )
    return daemon.run(partial(_start, options))


def _start(options: argparse.Namespace, daemon: Daemon) -> int:
    if options.write:
        print(write_initial_config(options))
        return 0
    path = daemon.start_directory / (options.config or DEFAULT_FILE)
    name = choose_name(path, daemon.instance)
    read = partial(
        _read, path, daemon.start_directory, name, options.debug, listens=not options.no_listeners
    )
    configuration = read(dry_run=options.test)
    if options.test or options.protect_keys:
        for warning in configuration.warnings:
            print(f"{warning} (warning)", file=sys.stderr)
        print(f"{path}: configuration is valid")
        return 0
    settings = configuration.settings
    if options.no_listeners and settings.cluster is None:
        raise StartupError(f"{path} does not enable cluster mode")
    daemon.foreground = daemon.foreground or settings.foreground
    state_dir = daemon.instance.directory or daemon.start_directory / settings.state_dir
    daemon.detach(str(state_dir), option="fence_virtd.state_dir", files=STATE_FILES)
    instance = state_dir if name else daemon.instance.directory
    with claim(instance, state_dir, settings.cluster):
        try:
            check_state_format(state_dir, is_shared=instance is not None)
        except StorageError as error:
            raise StartupError(str(error)) from error
        serve = partial(_serve, configuration, read, state_dir, instance)
        return daemon.serve(serve, settings.logging, state_dir=state_dir)


def _read(
    path: Path,
    directory: Path,
    name: str,
    debug: int | None,
    *,
    listens: bool = True,
    dry_run: bool = False,
) -> Configuration:
    configuration = read_configuration(path, directory, name, dry_run=dry_run)
    if not listens:
        silent = replace(configuration.settings, listeners=())
        configuration = configuration._replace(settings=silent)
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
    running: RunningDaemon,
) -> int:
    """Serve until stopped and return the exit status. May raise ConfigError or StartupError."""
    log = running.log
    if refused := disable_core_dumps():
        log.write(
            Level.WARNING, "MAIN", f"Failed to disable core dumps, which may expose keys: {refused}"
        )
    log.write(Level.NOTICE, "MAIN", f"{NAME} {VERSION} starting up")
    try:
        service = FencingService(configuration, state_dir, log, read, instance)
    except StorageError as error:
        raise StartupError(str(error)) from error
    except OSError as error:
        raise StartupError(f"cannot read the replay cache: {error}") from error
    status = None
    try:
        with running.handle_signals(service.stop, service.reload):
            running.report_lost_sockets(service.stop)
            service.start()
            status = running.serve_status(fenced_endpoint(instance), service.status)
            running.started(service.ready, service.work)
            return await service.stopped
    finally:
        if status is not None:
            status.close()
        await service.close()
