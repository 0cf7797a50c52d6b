"""Sources of evidence that a host was fenced: Pacemaker, a fence agent or a custom command.

`SourceWatch` polls them for unisono-fenced and for `unisono admin pair watch`. It asks about
running hosts too. That tests each source before a failure depends on it, and shows which entries of
its history are old.

Each source runs a local program. Its run time and output size are limited, and output that cannot
be parsed never counts as a confirmation. No source fences a host itself.
"""

from __future__ import annotations

import asyncio
import errno
import os
import re
import shlex
import signal
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from io import StringIO
from itertools import product
from math import isfinite
from pathlib import Path
from shutil import which
from time import monotonic
from typing import Final, NamedTuple, Protocol, TypeAlias
from xml.etree import ElementTree

from unisono._base.errors import ConfigError
from unisono._base.ids import SECOND, Nanos, default_host_name
from unisono._base.limits import KIB, MIB
from unisono._base.text import decode_text
from unisono._os.linux.key_file import read_key_file
from unisono._os.trusted_path import Role, check_path, explain_distrust
from unisono._os.wall_clock import wall_time
from unisono.replication.takeover.evidence import NEVER, Ledger, Reading
from unisono.replication.takeover.power_agents import (
    FENCING_ACTIONS,
    PARAMETERS,
    POWER_AGENTS,
    RESET_AGENTS,
    STATEMENT,
    TRUE,
    explain_doubt,
)

TICK_SECONDS: Final = 0.5
LOST_SECONDS: Final = 2.0
"""Interval between readings about a lost host."""
HISTORY_SECONDS: Final = 5.0
"""Interval between readings of a history while the host is running."""
DEVICE_SECONDS: Final = 60.0
"""Interval between tests that may have to log in to a device."""
INTERVAL_SECONDS_MAX: Final = 30.0
"""The limit up to which the interval grows with the number of hosts, to keep the load constant."""
FENCING_SOURCE_SECONDS_MAX: Final = 10
"""Timeout for a program that reports when a host was fenced."""
FENCING_SOURCE_BYTES_MAX: Final = MIB
"""Maximum output size of such a program. Pacemaker cuts its history to 250 entries at 501."""
FENCE_AGENT_SECONDS_MAX: Final = 30
"""Timeout for a fence agent, which has to log in to its device."""
FENCE_AGENTS_FILE_BYTES_MAX: Final = 64 * KIB
FENCE_AGENTS_FILE: Final = Path("/etc/cluster/fence-agents")
STONITH_ADMIN: Final = "stonith_admin"
CIBADMIN: Final = "cibadmin"
_NOT_CONNECTED: Final = 102
"""The exit status of Pacemaker's tools if their daemon is not running."""
_DEVICES: Final = "/cib/configuration/resources//*[@class='stonith' or @template]"
_IS_RELEVANT: Final = " or ".join(
    f"translate(@name,'-','_')='{name}'" for name in (*PARAMETERS, STATEMENT, "provides")
)
_CIB_PARTS: Final = (
    "/cib",
    "/cib/configuration/*",
    "/cib/configuration/crm_config//nvpair",
    "/cib/configuration/nodes/node",
    "/cib/configuration/nodes//nvpair[@name='maintenance']",
    "/cib/configuration/rsc_defaults//nvpair",
    _DEVICES,
    f"{_DEVICES}//nvpair[{_IS_RELEVANT}]",
    "/cib/configuration/fencing-topology/fencing-level",
    "/cib/status/node_state",
)
_OBSTACLES: Final = {
    ("stonith-enabled", False): "fencing is disabled (stonith-enabled)",
    ("fencing-enabled", False): "fencing is disabled (fencing-enabled)",
    ("maintenance-mode", True): "the cluster is in maintenance mode",
    ("maintenance", True): "maintenance mode is on for a node or by default",
    ("is-managed", False): "resources are unmanaged by default",
}
"""The settings that can prevent fencing. Pacemaker fences only while it manages some resource."""
_AGENT_STATUS_OFF: Final = 2
_FORBIDDEN_PARAMETERS: Final = {
    "action": "the action is always status",
    "option": "the action is always status",
    "missing_as_off": "a misspelt plug would count as off",
}
Ledgers: TypeAlias = dict[int, dict[str, Ledger]]
"""The ledgers by node ID and name of the source."""


class NotInUse(OSError):
    """A source that needs no set-up is installed, but is not running."""


class WatchedHost(NamedTuple):
    """Another node of the ring, as the caller currently sees it."""

    node: int
    listed_name: str = ""
    """Its name in the node list, if it has one."""
    born_at: Nanos = NEVER
    """Changes whenever it may have rebooted, or received something that a fencing must end."""
    is_present: bool = False
    is_lost: bool = False
    """Whether the caller is waiting for its fencing."""

    @property
    def name(self) -> str:
        """The name by which administrators and their programs know it."""
        return self.listed_name or default_host_name(self.node)


class Source(Protocol):
    """A source of information about the fencing of hosts."""

    name: str
    interval_seconds: float
    """How often it may be read about a running host."""

    async def read(self, host: WatchedHost) -> Reading:
        """Return what is known about the host.

        Raises:
            OSError: If the source is unavailable. The message can be logged.
        """


class SourceWatch:
    """Keeps a ledger of each source for each host, and logs why a source would fail."""

    def __init__(
        self, sources: Sequence[Source], ledgers: Ledgers, log: Callable[[str], None]
    ) -> None:
        self.sources = sources
        self.problems: dict[tuple[str, int], str] = {}
        """The result of the latest test of each source for each node: a reason, or ""."""
        self.unused: set[str] = set()
        """The sources that are installed but not running."""
        self._ledgers = ledgers
        self._log = log
        self._off: dict[tuple[str, int], WatchedHost] = {}
        """The hosts that a source has reported as off while they were present."""
        self._mistaken: set[tuple[str, int]] = set()

    async def run(
        self,
        list_hosts: Callable[[], Sequence[WatchedHost]],
        on_reading: Callable[[str, WatchedHost], Awaitable[None]],
    ) -> None:
        """Read regularly and whenever a host changes, until cancelled. No source delays another."""
        polls: dict[tuple[str, int], tuple[WatchedHost, Nanos, asyncio.Task[None]]] = {}

        async def poll(source: Source, host: WatchedHost) -> None:
            await self._read(source, host)
            await on_reading(source.name, host)

        async with asyncio.TaskGroup() as tasks:
            while self.sources:
                hosts, now = list_hosts(), loop_time()
                for source, host in product(self.sources, hosts):
                    shared = min(source.interval_seconds * len(hosts), INTERVAL_SECONDS_MAX)
                    seconds = LOST_SECONDS if host.is_lost else max(source.interval_seconds, shared)
                    last, at, task = polls.get((source.name, host.node), (None, now, None))
                    is_due = host != last or now >= at + seconds * SECOND
                    if is_due and (task is None or task.done()):
                        task = tasks.create_task(poll(source, host))
                        polls[source.name, host.node] = host, now, task
                await asyncio.sleep(TICK_SECONDS)

    async def _read(self, source: Source, host: WatchedHost) -> None:
        key, began = (source.name, host.node), loop_time()
        try:
            reading = self._check_power(key, host, await source.read(host))
        except (OSError, RuntimeError) as reason:  # on Python 3.11, a subprocess needs a thread
            problem, is_unused = str(reason), isinstance(reason, NotInUse)
        else:
            ledger = self._ledgers.setdefault(host.node, {}).setdefault(source.name, Ledger())
            ledger.add(reading, began, loop_time())
            problem, is_unused = reading.problem, False
        (self.unused.add if is_unused else self.unused.discard)(source.name)
        if problem:
            problem = f"{source.name} cannot report a fencing of {host.name}: {problem}"
            if problem != self.problems.get(key):
                self._log(problem)
        self.problems[key] = problem

    def _check_power(self, key: tuple[str, int], host: WatchedHost, reading: Reading) -> Reading:
        """Disregard a source that has twice called a running host off, until it says otherwise.

        Once is not enough, because a host that has just lost power is present for a few seconds.
        """
        before = self._off.pop(key, None)
        if not reading.is_off:
            self._mistaken.discard(key)
        elif host.is_present:
            self._off[key] = host
            if before == host:
                self._mistaken.add(key)
        if key in self._mistaken or key in self._off:
            problem = "it reports the running host as off: check its address and plug"
            return Reading(is_off=key not in self._mistaken, problem=problem)
        return reading


def loop_time() -> Nanos:
    """Return the monotonic time by which fencings and signs of life are dated."""
    return Nanos(int(asyncio.get_running_loop().time() * SECOND))


def make_sources(instance: Path | None, command: str, *, pacemaker: bool = True) -> list[Source]:
    """Return the sources that exist for the ring with this instance directory."""
    sources: list[Source] = []
    if pacemaker and which(STONITH_ADMIN):
        sources.append(Pacemaker(is_system_ring=instance is None))
    if command:
        sources.append(Command(command))
    if path := find_agents_file(instance):
        sources.append(FenceAgents(path))
    return sources


def find_agents_file(instance: Path | None) -> Path | None:
    """Return the agents file of a ring, if it exists. Each ring has its own names and IDs."""
    path = instance / FENCE_AGENTS_FILE.name if instance else FENCE_AGENTS_FILE
    return path if os.path.lexists(path) else None


# -- Pacemaker -------------------------------------------------------------------------------------


class Pacemaker:
    """Reads Pacemaker's fencing history, and whether it would fence a host.

    An entry does not name its device, so none counts if any device may leave the host running. An
    "off" may have been carried out as a reboot, so no entry shows that the host is still off.
    """

    name = "Pacemaker"
    interval_seconds = HISTORY_SECONDS

    def __init__(self, *, is_system_ring: bool) -> None:
        self._is_system_ring = is_system_ring
        self._had_device: dict[str, tuple[str, float]] = {}
        """For each node, the CIB's epoch and the time at which it last had a device."""

    async def read(self, host: WatchedHost) -> Reading:
        """Return the host's history and state. The CIB is read last, so that it is not older."""
        # Without --verbose, only the oldest of several fencings by the same host is listed.
        history = await _run_xml(STONITH_ADMIN, "--history", "*", "--verbose", "--output-as=xml")
        cib = await _query_cib()
        name = self._find_name(cib, host)
        events = [
            (each.get("status"), f"{each.get('client')}@{each.get('origin')}", each)
            for each in history.iter("fence_event")
            if each.get("target") == name and each.get("action") in FENCING_ACTIONS
        ]
        done = [(requester, each) for status, requester, each in events if status == "success"]
        age_ns = 0
        with suppress(ValueError):  # there is no entry, or one has no date
            age_ns = _find_age(max(_read_time(each.get("completed", "")) for _, each in done))
        states = (each for each in cib.iter("node_state") if each.get("uname") == name)
        is_member = any(each.get("expected") == "member" for each in states)
        flaw = next(_find_flaws(cib, name), "") or (await _find_stray_device(cib) if done else "")
        problem = flaw or next(_find_obstacles(cib, name), "")
        problem = problem or await self._check_device(cib, name)
        if host.is_present and not (is_member or problem):
            problem = f"{name} has not joined its cluster"
        return Reading(
            Counter(requester for requester, _ in done),
            {requester for status, requester, _ in events if status == "pending"},
            age_ns,
            is_member=is_member,
            proves_power_loss=not flaw,
            problem=problem,
        )

    def _find_name(self, cib: ElementTree.Element, host: WatchedHost) -> str:
        """Return Pacemaker's name of a node, which is its `uname -n` if the node list has none.

        In another ring, the same ID or default name may be another host, whose fencing would prove
        nothing.
        """
        key, value = ("id", str(host.node)) if self._is_system_ring else ("uname", host.listed_name)
        for node in cib.iter("node"):
            if node.get(key) == value and (name := node.get("uname")):
                return name
        if self._is_system_ring:
            raise OSError(f"it has no node with the ID {host.node}")
        raise OSError("on a separate ring, the node list must give the host Pacemaker's name")

    async def _check_device(self, cib: ElementTree.Element, name: str) -> str:
        """Ask the fencer for a device, since the topology in the CIB does not predict its choice.

        The fencer may log in to a device to answer. It applies a new configuration with a delay, so
        its answer is reused only once it has stood for two readings.
        """
        epoch, now = next(cib.iter("cib"), cib).get("epoch", ""), monotonic()
        known, until = self._had_device.pop(name, (None, now))
        if known != epoch or now >= until:
            try:
                found = await _run_xml(STONITH_ADMIN, "--list", name, "--output-as=xml")
            except OSError as reason:  # the history still counts
                return str(reason)
            if found.find(".//item") is None:
                return f"no fence device on this node can fence {name}"
            until = now + DEVICE_SECONDS if known == epoch else now
        self._had_device[name] = epoch, until
        return ""


def _find_flaws(cib: ElementTree.Element, name: str) -> Iterator[str]:
    """Yield the reasons why Pacemaker could report a running host as fenced."""
    for device, agent, parameters in _list_devices(cib):
        is_fabric = parameters.get("provides") == "unfencing"  # so it does not reboot the host
        known = frozenset() if is_fabric else POWER_AGENTS | RESET_AGENTS
        if doubt := explain_doubt(agent, parameters, known):
            yield (
                f"fencing by {device} may leave the host running: if {doubt} cuts the power, give "
                f"the device the meta attribute {STATEMENT}=true, or else list an agent that reads "
                f"the power state in {FENCE_AGENTS_FILE}"
            )
    keys = "index", "target", "target-pattern", "target-attribute", "target-value"
    levels = _find_levels(cib, name)
    for (index, *_), count in Counter(tuple(map(each.get, keys)) for each in levels).items():
        if count > 1:
            yield (
                f"fencing level {index} has duplicate entries, of which only the last is used: "
                "list all its devices in one"
            )


async def _find_stray_device(cib: ElementTree.Element) -> str:
    """Return a flaw if the fencer has a device whose agent the CIB does not show, or ""."""
    known = {"watchdog", *(each.get("id") for each in cib.iter("primitive"))}
    registered = await _run_xml(STONITH_ADMIN, "--list-registered", "--output-as=xml")
    for each in registered.iter("item"):
        if (device := (each.text or "").partition(":")[0]) not in known:  # a clone has a suffix
            return f"fencing by {device} may leave the host running: move that device to the CIB"
    return ""


def _list_devices(cib: ElementTree.Element) -> Iterator[tuple[str, str, dict[str, str]]]:
    """Yield the ID, agent and parameters of each fence device or template of one.

    The query returns a flat list in document order, so a device's parameters follow it.
    """
    found: dict[str, tuple[ElementTree.Element, dict[str, str]]] = {}
    parameters: dict[str, str] = {}
    for each in cib.iter():
        if each.tag == "nvpair":
            parameters[each.get("name", "")] = each.get("value", "")
        else:
            parameters = {}
            if each.tag in ("primitive", "template"):
                found[each.get("id", "")] = each, parameters
    for device, (each, parameters) in found.items():
        template, inherited = found.get(each.get("template", ""), (each, {}))
        if agent := template.get("type"):
            yield device, agent, inherited | parameters


def _find_obstacles(cib: ElementTree.Element, name: str) -> Iterator[str]:
    """Yield the reasons why Pacemaker might not fence a host."""
    for each in cib.iter("nvpair"):
        if text := _OBSTACLES.get((each.get("name", ""), each.get("value", "").lower() in TRUE)):
            yield text
    devices = {each.get("id") for each in cib.iter("primitive")}
    for level in _find_levels(cib, name):
        for device in re.findall(r"[^,\s]+", level.get("devices", "")):
            if device not in devices and device != "watchdog":  # sbd's needs no resource
                yield f"fencing level {level.get('index')} names the missing device {device}"


def _find_levels(cib: ElementTree.Element, name: str) -> list[ElementTree.Element]:
    """Return the levels that may apply to a node, including all that select nodes indirectly."""
    return [each for each in cib.iter("fencing-level") if each.get("target", name) == name]


async def _query_cib() -> ElementTree.Element:
    return await _run_xml(CIBADMIN, "--query", "--no-children", "--xpath", "|".join(_CIB_PARTS))


async def _run_xml(*arguments: str) -> ElementTree.Element:
    result = await _execute(arguments, FENCING_SOURCE_SECONDS_MAX)
    if result.status == _NOT_CONNECTED:
        raise NotInUse("it is not running on this node")
    if result.status:
        raise OSError(f"{arguments[0]}: {result.describe()}")
    try:
        return ElementTree.fromstring(result.output)
    except ElementTree.ParseError as reason:
        raise OSError(f"cannot parse the output of {arguments[0]}: {reason}") from reason


# -- Commands and fence agents ---------------------------------------------------------------------


class Command:
    """Runs the configured `confirm_command`.

    The command receives the host's name and node ID. It prints when the host was last fenced, as
    Unix time or as an ISO 8601 date with a time zone, or nothing if it never was. A non-zero exit
    status means that the history is unavailable.

    The time identifies the fencing. It is also its age, because the command may learn of a fencing
    only after the host has come back, and nothing else would show that.
    """

    interval_seconds = HISTORY_SECONDS

    def __init__(self, command: str) -> None:
        """Split the command line; raise ValueError if its quoting is invalid."""
        self._arguments = shlex.split(command)
        self.name = self._arguments[0]

    async def read(self, host: WatchedHost) -> Reading:
        """Run the command and return the fencing that it prints, if any."""
        arguments = [*self._arguments, host.name, str(host.node)]
        result = await _execute(arguments, FENCING_SOURCE_SECONDS_MAX)
        if result.status:
            raise OSError(result.describe())
        if not (output := result.output.decode(errors="replace").strip()):
            return Reading()
        try:
            seconds = _read_time(output)
        except ValueError as reason:
            raise OSError(
                f"invalid output {output[:80]!r}: expected Unix time or a date with a time zone"
            ) from reason
        return Reading({repr(seconds): 1}, age_ns=_find_age(seconds))


class FenceAgents:
    """Asks a host's fence agent, such as fence_ipmilan(8), whether the power is off.

    The agent receives its parameters on standard input, as it does from Pacemaker. The file is read
    for each query, so a password can change without a restart.
    """

    name = "the fence agent"
    interval_seconds = DEVICE_SECONDS

    def __init__(self, path: Path) -> None:
        self._path = path

    async def read(self, host: WatchedHost) -> Reading:
        """Return whether the host is off."""
        try:
            agents = await asyncio.to_thread(read_fence_agents, self._path)
        except ConfigError as reason:
            raise OSError(str(reason)) from reason
        parameters = agents.get(host.name) or agents.get(str(host.node))
        if parameters is None:
            raise OSError(f"{self._path} has no section [{host.name}] or [{host.node}]")
        agent = parameters.pop("agent")
        parameters.pop(STATEMENT, None)
        lines = [f"{name}={value}\n" for name, value in {**parameters, "action": "status"}.items()]
        result = await _execute([agent], FENCE_AGENT_SECONDS_MAX, os.fsencode("".join(lines)))
        # Status 2 alone proves nothing: shells and argument parsers use it for their own errors.
        if result.status == _AGENT_STATUS_OFF and b"Status: OFF" in result.output.splitlines():
            return Reading(is_off=True)
        if result.status:
            raise OSError(f"{agent}: {_hide_secrets(result.describe(line=-1), parameters)}")
        return Reading()


def read_fence_agents(path: Path) -> dict[str, dict[str, str]]:
    """Return each host's agent parameters from a private file of `[host]` and `name=value` lines.

    Raises:
        ConfigError: If the file is unreadable, not private or invalid. No secret is quoted.
    """
    data = read_key_file(path, FENCE_AGENTS_FILE_BYTES_MAX)
    if len(data) > FENCE_AGENTS_FILE_BYTES_MAX:
        raise ConfigError(f"{path} is larger than {FENCE_AGENTS_FILE_BYTES_MAX} bytes")
    hosts: dict[str, dict[str, str]] = {}
    for number, line in enumerate(StringIO(decode_text(data), newline=None), 1):
        if error := _add_line(hosts, line.strip()):
            raise ConfigError(f"{path}:{number}: {error}")
    if not hosts:
        raise ConfigError(f"{path} is empty: expected a [host] section for each host")
    for host, parameters in hosts.items():
        if not (agent := parameters.get("agent")):
            raise ConfigError(f"{path}: section [{host}] needs a line such as agent=fence_ipmilan")
        if doubt := explain_doubt(Path(agent).name, parameters, POWER_AGENTS):
            raise ConfigError(
                f"{path}: {doubt} may report [{host}] as off while it runs: use an agent that "
                f"reads the power state, or add {STATEMENT}=yes if this one does"
            )
        if which(agent) is None:
            raise ConfigError(f"{path}: the agent of [{host}] is not installed or not in PATH")
        if problem := explain_distrust(which(agent) or agent, Role.FILE):
            raise ConfigError(f"{path}: the agent of [{host}] cannot be trusted: {problem}")
    return hosts


def _add_line(hosts: dict[str, dict[str, str]], line: str) -> str:
    """Parse one line into `hosts`, and return an error message or ""."""
    if "\0" in line:
        return "found a NUL byte; expected UTF-8"
    if header := re.fullmatch(r"\[(\S+)\]", line):
        if header[1] in hosts:
            return f"duplicate section {line}"
        hosts[header[1]] = {}
    elif hosts and (entry := re.fullmatch(r"([\w-]+)\s*=\s*(.*)", line)):
        name, parameters = entry[1], next(reversed(hosts.values()))
        if reason := _FORBIDDEN_PARAMETERS.get(name.lower().replace("-", "_")):
            return f"{name} is not allowed, because {reason}"
        if name in parameters:
            return f"duplicate parameter {name}"
        parameters[name] = entry[2]
    elif line and not line.startswith("#"):
        return "expected name=value or [host]" if hosts else "expected [host]"
    return ""


def _hide_secrets(text: str, parameters: dict[str, str]) -> str:
    for name, value in parameters.items():
        if value and re.search("pass|secret|token|key|community|_kg", name):
            text = text.replace(value.strip('"') or value, "***")
    # Agents date their messages, which would make each repetition of an error look new.
    return re.sub(r"\d{4}-\d\d-\d\d [\d:,]+ ", "", text)


def _read_time(text: str) -> float:
    """Parse Unix time or an ISO 8601 date with a time zone; raise ValueError otherwise."""
    with suppress(ValueError):
        if isfinite(seconds := float(text)):
            return seconds
    time = datetime.fromisoformat(text)
    if time.tzinfo is None:
        raise ValueError(f"timestamp {text!r} has no time zone")
    return time.timestamp()


def _find_age(seconds: float) -> int:
    """Return the nanoseconds since a Unix time, or 0 if it lies in the future."""
    return max(wall_time() - int(seconds) * SECOND - int(seconds % 1 * SECOND), 0)


# -- Running a program -----------------------------------------------------------------------------


class _Exit(NamedTuple):
    status: int
    output: bytes
    error_output: bytes

    def describe(self, line: int = 0) -> str:
        text = self.error_output.decode(errors="replace").strip().split("\n")[line]
        return f"exit status {self.status}: {text or 'no error output'}"


async def _execute(arguments: Sequence[str], seconds: float, given: bytes = b"") -> _Exit:
    """Run a program with `given` as its input; kill it and its children unless it finishes."""
    pipe = asyncio.subprocess.PIPE
    try:
        program = await asyncio.to_thread(_find_program, arguments[0])
    except RuntimeError as error:  # no thread can start
        raise OSError(str(error)) from error
    process = await asyncio.create_subprocess_exec(
        program, *arguments[1:], stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True
    )
    assert process.stdin is not None
    assert process.stdout is not None
    assert process.stderr is not None
    result = None
    try:
        process.stdin.write(given)
        process.stdin.close()
        async with asyncio.timeout(seconds):
            outputs = await asyncio.gather(_read(process.stdout), _read(process.stderr))
            result = _Exit(await process.wait(), *outputs)
    except TimeoutError:
        raise OSError(f"command timed out after {seconds} s") from None
    finally:
        if result is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            with suppress(TimeoutError):  # `wait` also waits for pipes that are no longer read
                await asyncio.wait_for(process.wait(), 1)
            process._transport.close()  # type: ignore[attr-defined]  # or such pipes stay open
    return result


def _find_program(name: str) -> str:
    """Return the path of a program. Raises OSError if it is missing or another user controls it."""
    if (program := name if "/" in name else which(name)) is None:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)
    check_path(program, Role.FILE)
    return program


async def _read(stream: asyncio.StreamReader) -> bytes:
    """Read until end of file; raise OSError if the size limit is exceeded."""
    data = b""
    while part := await stream.read(FENCING_SOURCE_BYTES_MAX):
        data += part
        if len(data) > FENCING_SOURCE_BYTES_MAX:
            raise OSError(f"command output exceeds {FENCING_SOURCE_BYTES_MAX} bytes")
    return data
