"""Sources of evidence that a host was fenced: Pacemaker, a fence agent or a custom command.

Each source runs a local program. Its run time and output size are limited, and output that cannot
be parsed never counts as a confirmation. No source fences a host itself.
"""

import asyncio
import errno
import os
import re
import shlex
import signal
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from math import isfinite
from pathlib import Path
from shutil import which
from typing import Final, NamedTuple, Protocol
from xml.etree import ElementTree

from unisono._base.errors import ConfigError
from unisono._base.ids import SECOND
from unisono._base.limits import KIB, MIB
from unisono._linux.key_file import read_key_file
from unisono._os.trusted_path import Role, check_path, explain_distrust
from unisono._os.wall_clock import wall_time

FENCING_SOURCE_SECONDS_MAX: Final = 10
"""Timeout for a program that reports when a host was fenced."""
FENCING_SOURCE_BYTES_MAX: Final = MIB
"""Maximum output size of such a program. Pacemaker keeps 500 entries."""
FENCE_AGENT_SECONDS_MAX: Final = 30
"""Timeout for a fence agent, which has to log in to its device."""
FENCE_AGENTS_FILE_BYTES_MAX: Final = 64 * KIB
STONITH_ADMIN: Final = "stonith_admin"
CIBADMIN: Final = "cibadmin"
_NO_DEVICES_IN_CIB: Final = (102, 105)
"""The exit statuses of cibadmin if the fencer runs without a CIB, and if nothing matches."""
_FABRIC_AGENTS: Final = re.compile("fence_(scsi|mpath|brocade|cisco_mds|ifmib|sanbox2)")
_FENCING_ACTIONS: Final = ("off", "reboot")
_AGENT_STATUS_OFF: Final = 2
_FORBIDDEN_PARAMETERS: Final = {
    "action": "the action is always status",
    "option": "the action is always status",
    "missing_as_off": "a misspelt plug would count as off",
}


class Source(Protocol):
    """A source of information about when hosts were fenced."""

    name: str

    async def find_last(self, host: str, node: int) -> float | None:
        """Return the latest Unix time at which the host is known to have been fenced, or None.

        Raises:
            OSError: If the source is unavailable. The message can be logged.
        """


def make_sources(
    *,
    pacemaker: bool,
    is_system_ring: bool,
    command: str = "",
    agents_file: str = "",
    needs_power_off: bool = False,
) -> list[Source]:
    """Return the configured sources, leaving out Pacemaker if it is not installed.

    `is_system_ring` tells whether the caller's node IDs are those of the ring that Pacemaker uses.
    """
    sources: list[Source] = []
    if pacemaker and PacemakerHistory.is_installed():
        history = PacemakerPowerHistory if needs_power_off else PacemakerHistory
        sources.append(history(is_system_ring=is_system_ring))
    if command:
        sources.append(Command(command))
    if agents_file:
        sources.append(FenceAgents(Path(agents_file)))
    return sources


class PacemakerHistory:
    """Reads Pacemaker's fencing history, which every cluster node keeps.

    An entry is dated by this host's clock, at the moment the local fencer learned of the
    completion. Only entries from before the fencer started carry the timestamps of other hosts.
    """

    name = "Pacemaker"

    def __init__(self, *, is_system_ring: bool = False) -> None:
        self._is_system_ring = is_system_ring

    @staticmethod
    def is_installed() -> bool:
        """Return True if stonith_admin is installed."""
        return which(STONITH_ADMIN) is not None

    async def find_last(self, host: str, node: int) -> float | None:
        """Return the Unix time of the host's latest successful fencing, or None."""
        # The same ID in another ring may be another host, whose fencing would prove nothing.
        if self._is_system_ring:
            host = await find_pacemaker_name(node) or host
        # Without --verbose, only the oldest of several fencings by the same host is listed.
        output = await _run([STONITH_ADMIN, "--history", host, "--verbose", "--output-as=xml"])
        try:
            return max(_read_history(output, host), default=None)
        except (ElementTree.ParseError, ValueError) as reason:
            raise OSError(f"cannot parse the output of {STONITH_ADMIN}: {reason}") from reason


class PacemakerPowerHistory(PacemakerHistory):
    """The same, for users that need the host's processes to have ended.

    An entry does not name its device, so none counts if any device may leave the host running.
    """

    async def find_last(self, host: str, node: int) -> float | None:
        """Return the Unix time at which the host last lost power or was reset, or None."""
        fenced_at = await super().find_last(host, node)
        query = [CIBADMIN, "--query", "--xpath", "//primitive[@class='stonith']"]
        result = await _execute(query, FENCING_SOURCE_SECONDS_MAX)
        if result.status in _NO_DEVICES_IN_CIB:
            return fenced_at
        if result.status:
            raise OSError(f"{CIBADMIN}: {result.describe()}")
        if devices := _list_fabric_devices(result.output):
            raise OSError(
                f"fencing by {', '.join(devices)} leaves the host running: ask a fence agent that "
                "controls the power instead"
            )
        return fenced_at


async def find_pacemaker_name(node: int) -> str:
    """Return the name by which Pacemaker knows a node of its ring, or "" if it cannot tell.

    Without a `name` in corosync.conf, that is the node's host name. The CIB remembers it while the
    node is down, also across a restart of Pacemaker.
    """
    query = [CIBADMIN, "--query", "--xpath", f"/cib/configuration/nodes/node[@id='{node}']"]
    try:
        return ElementTree.fromstring(await _run(query)).get("uname", "")
    except (OSError, ElementTree.ParseError):
        return ""


def _list_fabric_devices(output: bytes) -> list[str]:
    try:
        devices = ElementTree.fromstring(output).iter("primitive")
    except ElementTree.ParseError as reason:
        raise OSError(f"cannot parse the output of {CIBADMIN}: {reason}") from reason
    return [
        each.get("id", "")
        for each in devices
        if _FABRIC_AGENTS.fullmatch(each.get("type", ""))
        or each.find(".//nvpair[@name='provides'][@value='unfencing']") is not None
    ]


def _read_history(output: bytes, host: str) -> Iterator[float]:
    """Yield the completion time of each successful off or reboot action against `host`."""
    for event in ElementTree.fromstring(output).iter("fence_event"):
        is_done = event.get("status") == "success" and event.get("action") in _FENCING_ACTIONS
        if is_done and event.get("target") == host:
            yield _read_time(event.get("completed", ""))


class Command:
    """Runs the configured `confirm_command`.

    The command receives the host's name and node ID. It prints when the host was last fenced, as
    Unix time or as an ISO 8601 date with a time zone, or nothing if it never was. A non-zero exit
    status means that the history is unavailable.
    """

    def __init__(self, command: str) -> None:
        """Split the command line; raise ValueError if its quoting is invalid."""
        self._arguments = shlex.split(command)
        self.name = self._arguments[0]

    async def find_last(self, host: str, node: int) -> float | None:
        """Run the command and return the time that it prints, or None if it prints nothing."""
        output = (await _run([*self._arguments, host, str(node)])).decode(errors="replace").strip()
        try:
            return _read_time(output) if output else None
        except ValueError as reason:
            raise OSError(
                f"invalid output {output[:80]!r}: expected Unix time or a date with a time zone"
            ) from reason


class FenceAgents:
    """Asks a host's fence agent, such as fence_ipmilan(8), whether the power is off.

    The agent receives its parameters on standard input, as it does from Pacemaker. The file is read
    for each query, so a password can change without a restart.
    """

    name = "the fence agent"

    def __init__(self, path: Path) -> None:
        self._path = path

    async def find_last(self, host: str, node: int) -> float | None:
        """Return the time of this call if the host is off, or None if it is on."""
        try:
            agents = await asyncio.to_thread(read_fence_agents, self._path)
        except ConfigError as reason:
            raise OSError(str(reason)) from reason
        parameters = agents.get(host) or agents.get(str(node))
        if parameters is None:
            raise OSError(f"{self._path} has no section [{host}] or [{node}]")
        agent = parameters.pop("agent")
        lines = [f"{name}={value}\n" for name, value in {**parameters, "action": "status"}.items()]
        asked_at = wall_time() / SECOND  # the host may be back by the time the agent exits
        result = await _execute([agent], FENCE_AGENT_SECONDS_MAX, os.fsencode("".join(lines)))
        # Status 2 alone proves nothing: shells and argument parsers use it for their own errors.
        if result.status == _AGENT_STATUS_OFF and b"Status: OFF" in result.output.splitlines():
            return asked_at
        if result.status:
            raise OSError(f"{agent}: {_hide_secrets(result.describe(line=-1), parameters)}")
        return None


def read_fence_agents(path: Path) -> dict[str, dict[str, str]]:
    """Return each host's agent parameters from a private file of `[host]` and `name=value` lines.

    Raises:
        ConfigError: If the file is unreadable, not private or invalid. No secret is quoted.
    """
    data = read_key_file(path, FENCE_AGENTS_FILE_BYTES_MAX)
    if len(data) > FENCE_AGENTS_FILE_BYTES_MAX:
        raise ConfigError(f"{path} is larger than {FENCE_AGENTS_FILE_BYTES_MAX} bytes")
    hosts: dict[str, dict[str, str]] = {}
    for number, line in enumerate(data.splitlines(), 1):
        if error := _add_line(hosts, os.fsdecode(line).strip()):
            raise ConfigError(f"{path}:{number}: {error}")
    if not hosts:
        raise ConfigError(f"{path} is empty: expected a [host] section for each host")
    for host, parameters in hosts.items():
        if not (agent := parameters.get("agent")):
            raise ConfigError(f"{path}: section [{host}] needs a line such as agent=fence_ipmilan")
        if _FABRIC_AGENTS.fullmatch(name := Path(agent).name) or name == "fence_sbd":
            raise ConfigError(
                f"{path}: {name} can report [{host}] as off while it runs: use an agent that "
                "reads the power state"
            )
        if "\0" in agent or which(agent) is None:
            raise ConfigError(f"{path}: the agent of [{host}] is not installed or not in PATH")
        if problem := explain_distrust(which(agent) or agent, Role.FILE):
            raise ConfigError(f"{path}: the agent of [{host}] cannot be trusted: {problem}")
    return hosts


def _add_line(hosts: dict[str, dict[str, str]], line: str) -> str:
    """Parse one line into `hosts`, and return an error message or ""."""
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


class _Exit(NamedTuple):
    status: int
    output: bytes
    error_output: bytes

    def describe(self, line: int = 0) -> str:
        text = self.error_output.decode(errors="replace").strip().split("\n")[line]
        return f"exit status {self.status}: {text or 'no error output'}"


async def _run(arguments: Sequence[str]) -> bytes:
    """Run a program and return its output; raise OSError if it fails or times out."""
    result = await _execute(arguments, FENCING_SOURCE_SECONDS_MAX)
    if result.status:
        raise OSError(result.describe())
    return result.output


def _find_program(name: str) -> str:
    """Return the path of a program. Raises OSError if it is missing or another user controls it."""
    if (program := name if "/" in name else which(name)) is None:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)
    check_path(program, Role.FILE)
    return program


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
    return result


async def _read(stream: asyncio.StreamReader) -> bytes:
    """Read until end of file; raise OSError if the size limit is exceeded."""
    data = b""
    while part := await stream.read(FENCING_SOURCE_BYTES_MAX):
        data += part
        if len(data) > FENCING_SOURCE_BYTES_MAX:
            raise OSError(f"command output exceeds {FENCING_SOURCE_BYTES_MAX} bytes")
    return data
