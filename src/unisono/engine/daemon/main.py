"""The command line and main function of `unisonod`.

The daemon supports the options of corosync(8) that are still relevant; see Corosync's exec/main.c.
SIGTERM, SIGINT and SIGQUIT make it leave the ring. `-v` and `-t` have no side effects, and every
start-up failure produces an error message and an exit status.
"""

import argparse
import ctypes
import os
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from unisono._base.errors import ConfigError, StorageError
from unisono._base.log_events import Level, Log, LogEvent
from unisono._base.version import VERSION
from unisono._daemon.arguments import DaemonParser, exit_statuses
from unisono._daemon.daemon import (
    EXIT_FATAL_ERROR,
    STATUS_FAILURE,
    STATUS_TRY_AGAIN,
    Daemon,
    RunningDaemon,
    StartupError,
    request_priority,
)
from unisono._daemon.instance import Instance
from unisono._os.linux.memory import disable_core_dumps
from unisono._os.linux.process import is_real_time
from unisono.engine.client.instance import INSTANCE_VARIABLE
from unisono.engine.config.load import LoadedConfig
from unisono.engine.config.settings import KNET, UDP, UDPU, UST, TransportSettings
from unisono.engine.daemon.node import EXIT_RING_ID_FILE, Node
from unisono.engine.daemon.real_time_limit import RealTimeLimit
from unisono.engine.daemon.self_check import find_state_errors
from unisono.engine.daemon.state_files import RingIdFileError
from unisono.engine.driver.config_reloader import (
    Files,
    make_config_loader,
    read_configuration,
    restrict_authkey,
    with_absolute_paths,
    with_knet_key,
)
from unisono.engine.driver.start_checks import STATE_FILES, find_startup_errors
from unisono.engine.node_setup import await_addresses
from unisono.engine.services.service import EXIT_KILLED

COROSYNC: Final = "corosync"
EXIT_COROSYNC_CONFIG: Final = 8
"""Corosync's exit status for an unusable configuration file or key (exec/util.h)."""
EXIT_STATUSES: Final = exit_statuses(
    "unisonod",
    {
        EXIT_COROSYNC_CONFIG: "with --corosync: invalid configuration",
        EXIT_FATAL_ERROR: "unexpected error; see the log for details",
        EXIT_RING_ID_FILE: "a file in the state directory cannot be read or written",
        STATUS_TRY_AGAIN: "an address or port is unavailable; a retry may succeed",
        EXIT_KILLED: "killed from another node, or config_version is older than the cluster's",
    },
)
_TRANSPORT_NAMES: Final = {
    UST: "UST",
    KNET: "Kronosnet",
    UDPU: "UDP/IP Unicast",
    UDP: "UDP/IP Multicast",
}
_ARG_START_FIELD: Final = 48
_FIRST_FIELD_AFTER_NAME: Final = 3


def build_parser() -> argparse.ArgumentParser:
    """Create the argument parser."""
    parser = DaemonParser(
        "unisonod",
        "Run the cluster daemon. Without -f, it detaches once this node has joined\na cluster.",
        EXIT_STATUSES,
    )
    add = parser.add_argument
    add("-f", dest="foreground", action="store_true", help="stay in the foreground")
    add(
        "-c",
        dest="config",
        metavar="FILE",
        help="configuration file (default /etc/corosync/corosync.conf)",
    )
    add("-l", dest="pid_file", metavar="FILE", help="PID file (default /run/corosync.pid)")
    add(
        "-t",
        dest="test",
        action="store_true",
        help="check the configuration and exit; with --corosync, also compare it with a Corosync "
        "that is running",
    )
    add(
        "--no-compare",
        action="store_true",
        help="with -t: do not compare with a running Corosync, as for an edit that awaits a reload",
    )
    add("-v", dest="version", action="store_true", help="print the version and exit")
    add(
        "--instance",
        metavar="DIR",
        help="directory for sockets and state, to run several daemons on one host",
    )
    add("--node-id", type=int, metavar="N", help="this host's node ID in the nodelist")
    add(
        "--corosync",
        action="store_true",
        help="take Corosync's place: use its name for the process and in the log, and its "
        "defaults, such as knet for totem.transport",
    )
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run `unisonod` and return its exit status."""
    arguments = sys.argv[1:] if arguments is None else arguments
    options = build_parser().parse_args(arguments)
    if options.version:
        print(f"unisonod {VERSION}")
        return 0
    if options.corosync and not options.test:
        with suppress(OSError):  # without /proc, nothing can look for the name
            rename_process(COROSYNC, [word for word in arguments if word != "--corosync"])
    if not options.instance:  # `sudo unisonod -t` must trust only what the service will
        os.environ.pop("SUDO_UID", None)
    daemon = Daemon(
        "unisonod",
        options.instance,
        foreground=options.foreground,
        ready_state="a member of a ring",
        pid_file=options.pid_file,
        config_status=EXIT_COROSYNC_CONFIG if options.corosync else STATUS_FAILURE,
    )
    return daemon.run(partial(_start, options))


def rename_process(name: str, arguments: Sequence[str]) -> None:
    """Set the process's name and command line. Call this before starting any thread.

    killall and pgrep match the kernel's name for a process, whereas pidof and crmsh match the first
    word of its command line. For a Python program, that word is the interpreter. See
    proc_pid_stat(5). The command line is truncated to the length of the original one.

    Raises:
        OSError: If /proc is not available.
    """
    Path("/proc/self/comm").write_bytes(os.fsencode(name))
    fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
    start, end = map(int, fields[_ARG_START_FIELD - _FIRST_FIELD_AFTER_NAME :][:2])
    if end > start:
        line = b"\0".join(map(os.fsencode, (name, *arguments)))[: end - start - 1]
        ctypes.memmove(start, line.ljust(end - start, b"\0"), end - start)  # Python has a copy


def _start(options: argparse.Namespace, daemon: Daemon) -> int:
    read = partial(
        read_configuration, options.config, options.node_id, as_corosync=options.corosync
    )
    if options.test:
        return _report_test(*read(), daemon.instance, options)
    (loaded, path), warnings = daemon.read(read)
    loaded = replace(loaded, warnings=warnings + loaded.warnings)
    file = daemon.start_directory / path
    loaded = with_knet_key(with_absolute_paths(loaded, daemon.start_directory), file)
    loaded = restrict_authkey(loaded, file, dry_run=False)
    reload = make_config_loader(
        file, options.node_id, daemon.start_directory, daemon.instance, as_corosync=options.corosync
    )
    files = file, reload
    settings = loaded.settings
    daemon.detach(daemon.instance.state_dir(settings.state_dir), files=STATE_FILES)
    serve = partial(_serve, loaded, files, daemon)
    log_name = COROSYNC if options.corosync else None
    return daemon.serve(serve, settings.logging, node_id=settings.node_id, log_name=log_name)


def _report_test(
    loaded: LoadedConfig, file: str, instance: Instance, options: argparse.Namespace
) -> int:
    for warning in restrict_authkey(loaded, Path(file), dry_run=True).warnings:
        print(f"{warning} (warning)", file=sys.stderr)
    errors = find_startup_errors(loaded.settings, instance, Path(file))
    errors += find_state_errors(loaded.settings, instance)
    if errors:
        raise ConfigError("\nunisonod: ".join(errors))
    if options.corosync and not options.no_compare and instance.directory is None:
        from unisono.engine.daemon.move_check import check_move  # imports the client library

        os.environ.pop(INSTANCE_VARIABLE, None)  # it would direct that library to another daemon
        for warning in check_move(loaded.settings, Path(file), is_default=options.config is None):
            print(f"{warning} (warning)", file=sys.stderr)
    print(f"{file}: configuration is valid\ntransport {_describe(loaded.settings.transport)}")
    return 0


def _describe(transport: TransportSettings) -> str:
    """Format the transport's name and the reason why it was selected."""
    return f"{transport.kind}: {transport.reason}"


async def _serve(loaded: LoadedConfig, files: Files, daemon: Daemon, running: RunningDaemon) -> int:
    """Run the node between the first and the last line of its log."""
    log, status = running.log, STATUS_FAILURE
    log.on_log(Log(LogEvent.STARTED, text=VERSION))
    try:
        status = await _run_node(loaded, files, daemon.instance, running)
    except Exception as error:
        status = daemon.exit_status(error)
        raise
    finally:
        log.flush_suppressed(force=True)
        log.on_log(Log(LogEvent.EXITED_WITH_ERROR if status else LogEvent.EXITED, status))
    return status


async def _run_node(
    loaded: LoadedConfig, files: Files, instance: Instance, running: RunningDaemon
) -> int:
    """Run the node until it stops and return its exit status.

    Raises:
        ConfigError: If the sockets or keys cannot be opened.
        StartupError: If a file in the state directory cannot be used.
    """
    settings, log = loaded.settings, running.log
    if settings.transport.linked is not None and (error_text := disable_core_dumps()):
        log.write(
            Level.WARNING, "MAIN", f"Cannot disable core dumps, which may expose keys: {error_text}"
        )
    for choice in loaded.paths:
        log.write(Level.DEBUG, "MAIN", f"Using {choice}")
    for warning in loaded.warnings:
        log.write(Level.WARNING, "MAIN", warning)
    log.on_log(Log(LogEvent.TRANSPORT_STARTING, text=_TRANSPORT_NAMES[settings.transport.kind]))
    log.write(Level.NOTICE, "TOTEM", f"Using transport {_describe(settings.transport)}")
    running.report_lost_sockets()  # stopping would get the node fenced
    try:
        node = Node(settings, instance, log, config_file=files[0], load=files[1])
    except (RingIdFileError, StorageError) as error:
        raise StartupError(str(error), EXIT_RING_ID_FILE) from error
    node.status_line.on_change = running.readiness.update
    node.status_line.on_stopping = running.readiness.stopping
    try:
        with running.handle_signals(node.request_stop, node.on_sighup), ExitStack() as stack:
            await await_addresses(settings, node.stopped)
            if not node.stopped.done():
                node.blackbox.open()  # the crash dumper must not inherit our priority
                request_priority(
                    node.on_log, real_time=settings.sched_rr, priority=settings.priority
                )
                if is_real_time():
                    stack.enter_context(RealTimeLimit().enforced())
                node.start()
                running.started(node.formed, node.work)
            return await node.stopped
    finally:
        node.close()
