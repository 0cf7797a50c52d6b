"""`corosync-notifyd`: log changes to membership, quorum, links and local connections.

The tool fails when the daemon exits. If the daemon does not support a type of event, a warning is
printed once at start-up. See tools/corosync-notifyd.c and corosync-notifyd(8).
"""

import argparse
import os
import re
import select
import signal
import socket
import sys
import syslog
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NoReturn

from unisono._base.errors import ClusterError, UnisonoError, UsageError
from unisono._os.command import CommandParser
from unisono._os.linux.notify import Notifier
from unisono.engine.client.cmap_client import CmapClient, Value, node_names
from unisono.engine.client.service import Service, await_verdict, error_name
from unisono.engine.commands.cmapctl import format_value
from unisono.engine.commands.options import (
    add_common_options,
    fail,
    for_terminal,
    print_json,
    tool_parser,
)
from unisono.engine.wire.ipc import cfg, cmap, quorum

MEMBER: Final = re.compile(r"runtime\.members\.(\d+)\.status")
CONNECTION: Final = re.compile(r"stats\.ipcs\.service\d+\.(\d+)\.([^.]+)\.procname")
LINK: Final = re.compile(r"stats\.knet\.node(\d+)\.link(\d+)\.connected")
_ADDRESS: Final = re.compile(r"ip\(([^)]*)\)\s*$")
_UNSUPPORTED_HINT: Final = "use Debian's corosync-notifyd, which also works with unisonod"


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = tool_parser(
        "corosync notifyd",
        "Log changes to membership, quorum, links and local connections. Options and output "
        "match corosync-notifyd(8), with these differences: node names come from the nodelist "
        "instead of the resolver; the process stays in the foreground, for use with systemd; and "
        "SNMP traps and D-Bus signals are not supported.",
        {
            0: "stopped by SIGTERM or SIGINT",
            1: "invalid arguments, or the connection to the daemon was lost",
        },
    )
    add = parser.add_argument
    add("-f", dest="foreground", action="store_true", help="stay in the foreground (required)")
    add("-l", dest="log", action="store_true", help="log to syslog")
    add("-o", dest="output", action="store_true", help="log to standard output and syslog")
    add("-n", dest="numeric", action="store_true", help="show addresses instead of names")
    add("-s", dest="snmp", action="store_true", help="not supported: SNMP traps")
    add("-m", dest="manager", metavar="ADDRESS", help="not supported: the SNMP manager")
    add("-c", dest="community", metavar="NAME", help="not supported: the SNMP community")
    add("-d", dest="dbus", action="store_true", help="not supported: D-Bus signals")
    add_common_options(parser)
    return parser


class EventMonitor:
    """Subscriptions to the daemon's events, which are converted to log messages."""

    def __init__(self, instance: str | None, *, numeric: bool) -> None:
        """Connect to the daemon's services. Raises ClusterError on failure."""
        self._numeric = numeric
        self._keys = CmapClient(instance)
        self._lookups = CmapClient(instance)
        self._statistics = CmapClient(instance, cmap.Map.STATS)
        self._quorum = Service("quorum", instance)
        with Service("cfg", instance) as service:
            local = service.query(cfg.encode_local_get(), cfg.decode_local_get_reply)
        self._local = f"{socket.gethostname()}[{local}]"
        self._quorate = False
        self._link_trackers: dict[str, int] = {}
        self.sources: dict[int, Callable[[], Iterator[str]]] = {
            descriptor: handler
            for service, handler in (
                (self._keys, self._member_events),
                (self._statistics, self._connection_events),
                (self._quorum, self._quorum_events),
            )
            for descriptor in service.descriptors()
        }
        """The handler for each descriptor. It reads the pending events and yields their messages.
        """

    def subscribe(self) -> Iterator[str]:
        """Subscribe to events, and yield a warning for each type the daemon does not support."""
        add_or_delete = cmap.Track.ADD | cmap.Track.DELETE | cmap.Track.PREFIX
        self._keys.track("runtime.members.", add_or_delete | cmap.Track.MODIFY)
        for prefix, name in (("stats.ipcs.", "local connections"), ("stats.knet.", "links")):
            try:
                self._statistics.track(prefix, add_or_delete)
            except ClusterError as error:
                yield f"this daemon does not report {name}: {error_name(error)}"
        if (transport := self._lookups.text("totem.transport")) in ("udp", "udpu"):
            yield f"transport {transport} has no link events: a failed link shows as a lost member"
        for key in list(self._statistics.keys("stats.knet.")):
            if LINK.fullmatch(key):
                self._track_link(key)
        await_verdict(lambda: self._quorum.execute(quorum.encode_trackstart(quorum.TRACK_CHANGES)))

    def _track_link(self, key: str) -> None:
        if key not in self._link_trackers:
            self._link_trackers[key] = self._statistics.track(key, cmap.Track.MODIFY)

    def _member_events(self) -> Iterator[str]:
        for change in self._keys.changes():
            match = MEMBER.fullmatch(change.key.decode(errors="replace"))
            if match is None or change.event is cmap.Track.DELETE:
                continue
            node = int(match[1])
            address = _ADDRESS.search(self._lookups.text(f"runtime.members.{node}.ip") or "")
            host = address[1] if address else "unknown"
            state = format_value(Value(*change.new), binary=True)
            name = None if self._numeric else node_names(self._lookups).get(node)
            yield f"{name or host}[{node}] ip:{host} {state}"

    def _connection_events(self) -> Iterator[str]:
        for change in self._statistics.changes():
            key = change.key.decode(errors="replace")
            is_new = change.event is cmap.Track.ADD
            if match := CONNECTION.fullmatch(key):
                program = format_value(Value(*(change.new if is_new else change.old)), binary=True)
                transition = "connected to" if is_new else "disconnected from"
                yield f"{self._local} {match[2]}.{match[1]}.{program} is now {transition} corosync"
            elif match := LINK.fullmatch(key):
                if is_new:
                    self._track_link(key)
                elif change.event is cmap.Track.MODIFY:
                    state = "operational" if cmap.decode_value(*change.new) else "disconnected"
                    yield f"{self._local} link {match[2]} to node {match[1]} is now {state}"
                elif key in self._link_trackers:
                    self._statistics.untrack(self._link_trackers.pop(key))

    def _quorum_events(self) -> Iterator[str]:
        while (message := self._quorum.read_event()) is not None:
            quorate = quorum.decode_notification(message).quorate
            if quorate != self._quorate:
                self._quorate = quorate
                yield f"{self._local} {'is now quorate' if quorate else 'has lost quorum'}"


def _follow(options: argparse.Namespace) -> NoReturn:
    """Log events until a signal arrives or the connection is lost."""
    changes = EventMonitor(options.instance, numeric=options.numeric)
    for warning in changes.subscribe():
        print(f"corosync-notifyd: {warning}", file=sys.stderr)
    Notifier(os.environ).ready("Monitoring cluster events")
    poll = select.poll()
    for descriptor in changes.sources:
        poll.register(descriptor, select.POLLIN)
    ready = list(changes.sources)
    while True:
        for descriptor in ready:
            for text in changes.sources[descriptor]():
                _log(options, text)
        ready = [descriptor for descriptor, _ in poll.poll()]


def _log(options: argparse.Namespace, text: str) -> None:
    syslog.syslog(syslog.LOG_NOTICE, text)
    if options.json:
        print_json({"time": time.time(), "text": text}, indent=None)
    elif options.output:
        print(f"[notice] {for_terminal(text)}", flush=True)


def _check(options: argparse.Namespace) -> None:
    """Raise UsageError if the options are unsupported or incomplete."""
    if options.snmp or options.manager or options.community:
        raise UsageError(f"corosync-notifyd: SNMP traps are not supported: {_UNSUPPORTED_HINT}")
    if options.dbus:
        raise UsageError(f"corosync-notifyd: D-Bus signals are not supported: {_UNSUPPORTED_HINT}")
    if not (options.log or options.output or options.json):
        raise UsageError("corosync-notifyd: no output selected: use -l (syslog) or -o (stdout)")
    if not options.foreground:
        raise UsageError(
            "corosync-notifyd: background mode is not supported: use -f and run it under systemd"
        )


def run(arguments: Sequence[str]) -> int:
    """Log events until interrupted, and return the exit status."""
    options = parser().parse_args(arguments)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        _check(options)
        syslog.openlog("corosync-notifyd", syslog.LOG_PID, syslog.LOG_DAEMON)
        _follow(options)
    except UnisonoError as error:
        return fail(str(error))
    except KeyboardInterrupt:
        return 0
