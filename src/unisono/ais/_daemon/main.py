"""unisono-aisd: its command line, and what its process serves.

Interface:   options as unisonod's; SIGHUP reads the configuration again, SIGTERM ends it.
Invariants:  `-t` only reads; every refusal is a line and an exit status; another configuration
             holds as a whole or not at all.
"""

import argparse
import asyncio
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from unisono._base.errors import ConfigError, UnisonoError
from unisono._base.version import VERSION
from unisono._client.discovery import ais_endpoint
from unisono._linux.listen_socket import NotListening
from unisono._linux.memory import forbid_core_files
from unisono._runtime.arguments import DaemonParser, exit_statuses
from unisono._runtime.blocking_calls import BlockingCalls
from unisono._runtime.daemon import (
    EXIT_FATAL_ERROR,
    STATUS_BAD,
    STATUS_NO_STATE_DIR,
    STATUS_TRY_AGAIN,
    Daemon,
    Refused,
    Running,
)
from unisono._runtime.file_reload import reload_file
from unisono._runtime.logs.log_messages import Level
from unisono._runtime.status_server import StatusServer
from unisono.ais._daemon.config_file import DEFAULT_FILE, Configuration, read_configuration
from unisono.ais._daemon.service import AisService

NAME: Final = "unisono-aisd"
EXIT_STATUSES: Final = exit_statuses(
    NAME,
    {
        STATUS_BAD: "wrong arguments, an invalid configuration, or a ring that is not safe",
        STATUS_NO_STATE_DIR: "the directory for the sockets is missing",
        EXIT_FATAL_ERROR: "an error that nobody foresaw: the log has more",
        STATUS_TRY_AGAIN: "the ring's daemon refused it; the same start may succeed later",
    },
)
Read = Callable[[], Configuration]


def build_parser() -> argparse.ArgumentParser:
    """The command line."""
    parser = DaemonParser(
        NAME,
        "Checkpoints, events, message queues and locks of the Application Interface\n"
        "Specification, for the programs of this node.",
        EXIT_STATUSES,
    )
    add = parser.add_argument
    add("-f", dest="foreground", action="store_true", help="stay in the foreground")
    add("-c", dest="config", metavar="FILE", help=f"configuration file (default {DEFAULT_FILE})")
    add("-p", dest="pid_file", metavar="PATH", help=f"pid file (default /run/{NAME}/pid)")
    add("-t", dest="test", action="store_true", help="check the configuration and exit")
    add("-v", dest="version", action="store_true", help="print the version and exit")
    add("--instance", metavar="DIR",
        help="directory for sockets, to run several daemons on one machine")  # fmt: skip
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run `unisono-aisd`; the exit status."""
    options = build_parser().parse_args(arguments)
    if options.version:
        print(f"{NAME} {VERSION}")
        return 0
    pid_file = options.pid_file or (None if options.instance else f"/run/{NAME}/pid")
    daemon = Daemon(
        NAME, options.instance, in_front=options.foreground, goal="open", pid_file=pid_file
    )
    return daemon.run(partial(_start, options))


def _start(options: argparse.Namespace, daemon: Daemon) -> int:
    path = daemon.started_in / (options.config or DEFAULT_FILE)
    read = partial(read_configuration, path, daemon.started_in)
    configuration = read()
    if options.test:
        for warning in configuration.warnings:
            print(f"{warning} (warning)", file=sys.stderr)
        print(f"{path}: good")
        return 0
    socket = ais_endpoint(daemon.instance.directory).path
    assert socket is not None
    daemon.detach(str(socket.parent), option="--instance")
    serve = partial(_serve, configuration, read, socket)
    return daemon.serve(serve, configuration.settings.logging)


async def _serve(configuration: Configuration, read: Read, socket: Path, running: Running) -> int:
    """Serve until a signal comes; the exit status. ConfigError, Refused at start."""
    log = running.log
    if refused := forbid_core_files():
        log.write(Level.WARNING, "MAIN", f"Core files may show data of programs: {refused}")
    log.write(Level.NOTICE, "MAIN", f"{NAME} {VERSION} starting up")
    for warning in configuration.warnings:
        log.write(Level.WARNING, "MAIN", warning)
    service = AisService(configuration.settings, configuration.secrets, socket, log.write)
    process = _Process(service, running, read)
    status = None
    try:
        with running.signals(process.stop, process.hang_up):
            try:
                status = StatusServer(socket.with_name("ais-status.sock"), service.status)
            except (OSError, NotListening) as error:
                log.write(Level.WARNING, "MAIN", f"No metrics: {error}")
            running.started(service.ready, service.work)
            return await process.run()
    finally:
        if status is not None:
            status.close()


class _Process:
    """Signals, and what they do to the service."""

    def __init__(self, service: AisService, running: Running, read: Read) -> None:
        self._service = service
        self._log = running.log
        self._read = read
        self._stopped: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._calls = BlockingCalls("reload", 1)
        self._reloads: set[asyncio.Task[None]] = set()

    async def run(self) -> int:
        """Serve until `stop`. Refused."""
        serving = asyncio.create_task(self._service.serve())
        try:
            await asyncio.wait((serving, self._stopped), return_when=asyncio.FIRST_COMPLETED)
            if serving.done():
                await serving  # raises
            return await self._stopped
        except (UnisonoError, OSError) as error:
            self._log.write(Level.CRIT, "MAIN", f"Stopping: {error}")
            status = STATUS_BAD if isinstance(error, ConfigError) else STATUS_TRY_AGAIN
            raise Refused(str(error), status) from error
        except Exception as error:  # noqa: BLE001  # told like any other end of a daemon
            self._log.failure("MAIN", error)
            return EXIT_FATAL_ERROR
        finally:
            for task in (serving, *self._reloads):
                task.cancel()
            await asyncio.gather(serving, *self._reloads, return_exceptions=True)
            self._calls.close()

    def stop(self, reason: str, *, status: int = 0, clean: bool = True) -> None:
        """End. An error that nobody foresaw ends only what it came from, and is in the log."""
        if clean and not self._stopped.done():
            self._log.write(Level.NOTICE, "MAIN", "Stopping")
            self._stopped.set_result(status)

    def hang_up(self) -> None:
        """SIGHUP: open the log files again, and read the configuration again."""
        self._log.reopen()
        task = asyncio.create_task(reload_file(self._log, self._calls, self._read, self._replace))
        self._reloads.add(task)
        task.add_done_callback(self._reloads.discard)

    def _replace(self, configuration: Configuration) -> None:
        self._service.configure(configuration.settings)
        self._log.configure(configuration.settings.logging)
