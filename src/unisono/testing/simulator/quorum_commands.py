"""The implementation of corosync-vqsim, which shows the effect of partitions on quorum.

It reads the commands of corosync-vqsim(8), plus `wait SECONDS` to advance time. Whereas Corosync's
vqsim runs votequorum without a ring, this one runs the daemon's real ring and services in virtual
time, so the same commands always produce the same output.
"""

import json
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple, TextIO

from unisono._base.config.grammar import parse
from unisono._base.errors import ConfigError
from unisono._base.ids import MS, SECOND, NodeId, RingId
from unisono._os.command import run_command
from unisono._os.text_file import read_text
from unisono.engine.config import load
from unisono.engine.config.settings import Settings
from unisono.engine.services import ServiceManager
from unisono.testing.simulator.cluster import Cluster, ring_settings
from unisono.testing.simulator.network import NetworkOptions

TOKEN_MS: Final = 100
"""A token timeout so short that no last_man_standing window expires while a ring forms."""
STEP_NS: Final = 10 * MS
FORM_NS_MAX: Final = 60 * SECOND
WAIT_SECONDS_MAX: Final = 86_400.0
PROMPT: Final = "vqsim> "
_KEPT_KEYS: Final = ("nodeid", "quorum_votes")
_QUIET_NETWORK: Final = NetworkOptions(delay_min_ns=100_000, delay_mean_ns=0)


class CommandError(Exception):
    """Raised when a command is invalid or cannot be executed."""


class NodeState(NamedTuple):
    """The partition, quorum state and ring of one running node."""

    node_id: NodeId
    partition: int
    quorate: bool
    ring: RingId
    members: tuple[NodeId, ...]


class _Host(NamedTuple):
    """A stub host that has one node's address and resolves no names."""

    node_id: int
    names: Sequence[str] = ()

    @property
    def addresses(self) -> Sequence[str]:
        return (f"{_address(self.node_id)}/8",)

    def resolve(self, name: str, ip_version: str) -> Sequence[str]:
        del name, ip_version
        return ()

    def user(self, name: str) -> None:
        del name

    def group(self, name: str) -> None:
        del name


def _address(node: int) -> str:
    return f"10.{node >> 16 & 255}.{node >> 8 & 255}.{node & 255}"


def read_quorum(text: str, file: str) -> tuple[list[int], str]:
    """Return the node IDs and a minimal configuration with the same votes and quorum options.

    All other settings, such as transport, keys and logging, are discarded.

    Raises:
        ConfigError: If the text cannot be parsed or a node has no nodeid.
    """
    parsed = parse(text, file)
    if parsed.errors:
        raise ConfigError("\n".join(parsed.errors))
    nodes, lines = [], ["totem {", "version: 2", "cluster_name: simulated", "transport: udpu", "}"]
    lines.append("nodelist {")
    for section in parsed.sections:
        if section.path == "nodelist.node":
            keys = {entry.key: entry.value for entry in section.entries}
            if not keys.get("nodeid", "").isdecimal():
                raise ConfigError(f"{section.location}: the node has no nodeid")
            nodes.append(int(keys["nodeid"]))
            kept = [f"{key}: {keys[key]}" for key in _KEPT_KEYS if key in keys]
            lines += ["node {", *kept, f"ring0_addr: {_address(nodes[-1])}", "}"]
    lines += ["}", "quorum {"]
    for section in parsed.sections:
        if section.path == "quorum":
            lines += [f"{entry.key}: {entry.value}" for entry in section.entries]
    return nodes, "\n".join([*lines, "}", ""])


class QuorumCommands:
    """A simulated cluster whose nodes are assigned to numbered partitions, initially 0."""

    def __init__(self, text: str, file: str) -> None:
        """Start all configured nodes. Raises ConfigError or ConfigErrors if `text` is invalid."""
        nodes, self._text = read_quorum(text, file)
        self._file = file
        self._partition = dict.fromkeys(map(NodeId, nodes), 0)
        self._autofence_enabled = False
        self._cluster = Cluster(
            list(self._partition),
            seed="quorum",
            settings=ring_settings(TOKEN_MS),
            options=_QUIET_NETWORK,
            checkers=(),
            create_services=lambda node, _: ServiceManager(self._settings(node)),
        )
        self._handlers: dict[str, Callable[[list[str]], list[str]]] = {
            "up": self._up,
            "down": self._down,
            "move": self._move,
            "split": self._move,
            "join": self._join,
            "autofence": self._autofence,
            "wait": self._wait,
            "show": lambda _: self.show(),
            "qdevice": self._refuse_device,
            **dict.fromkeys(("timeout", "sync", "assert"), lambda _: []),
        }
        """The command handlers. `timeout`, `sync` and `assert` are no-ops in virtual time."""
        for node in self._partition:
            self._cluster.start(node)
        self._form()

    def _settings(self, node: NodeId) -> Settings:
        host = _Host(node)
        return load(self._text, self._file, [], host, host).settings

    # -- state -------------------------------------------------------------------------------------

    def _running(self) -> Iterator[tuple[NodeId, int, ServiceManager]]:
        """Yield (node, partition, services) for each running node, ordered by partition."""
        for node, partition in sorted(self._partition.items(), key=lambda item: item[::-1]):
            host = self._cluster.nodes[node]
            if host.running and isinstance(host.services, ServiceManager):
                yield node, partition, host.services

    def _ring(self, node: NodeId) -> RingId:
        totem = self._cluster.nodes[node].totem
        assert totem is not None, f"node {node} is not running"
        return totem.ring

    def _members(self, node: NodeId) -> tuple[NodeId, ...]:
        totem = self._cluster.nodes[node].totem
        assert totem is not None, f"node {node} is not running"
        return totem.members

    def quorate(self) -> dict[int, bool]:
        """Return whether each running node is quorate."""
        return {node: services.quorate for node, _, services in self._running()}

    def states(self) -> list[NodeState]:
        """Return the state of each running node."""
        return [
            NodeState(node, partition, services.quorate, self._ring(node), self._members(node))
            for node, partition, services in self._running()
        ]

    def show(self) -> list[str]:
        """Return one line per node, in the format of corosync-vqsim."""
        lines = []
        for node in self.states():
            (rep, seq), members = node.ring, " ".join(map(str, node.members))
            verdict = f"q={int(node.quorate)} ring=[{rep}.{seq:x}] nodes=[{members}]"
            lines.append(f"{node.partition}:{node.node_id}: {verdict}")
        return [*lines, f"#autofence: {'on' if self._autofence_enabled else 'off'}"]

    # -- commands -------------------------------------------------------------------------------

    def execute(self, line: str) -> list[str]:
        """Execute a command and return its output lines. Raises CommandError on failure."""
        verb, *args = line.split()
        command = self._handlers.get(verb.lower())
        if command is None:
            raise CommandError(
                f"unknown command {verb!r}: expected one of {', '.join(self._handlers)}, exit"
            )
        try:
            return command(args)
        except (ValueError, LookupError):
            raise CommandError(
                f"invalid arguments in {line.strip()!r}: see corosync-vqsim(8)"
            ) from None

    def _up(self, args: list[str]) -> list[str]:
        chosen = self._choose(args)
        for node in chosen:
            if self._cluster.nodes[node].running:
                raise CommandError(
                    f"node {node} is already running in partition {self._partition[node]}"
                )
        self._partition |= chosen
        for node in chosen:
            self._cluster.start(node)
        self._form()
        return self.show()

    def _down(self, args: list[str]) -> list[str]:
        chosen = list(self._choose(args))
        for node in chosen:
            if not self._cluster.nodes[node].running:
                raise CommandError(f"node {node} is not running")
        return self._stop(chosen, "on request")

    def _stop(self, nodes: list[NodeId], reason: str) -> list[str]:
        for node in nodes:
            self._cluster.leave(node)
        self._run_until(lambda: not any(self._cluster.nodes[node].running for node in nodes))
        self._form()
        quit_lines = [f"{self._partition[node]}:{node}: Quit ({reason})" for node in nodes]
        return quit_lines + self.show()

    def _move(self, args: list[str]) -> list[str]:
        self._partition |= self._choose(args)
        return self._regroup()

    def _join(self, args: list[str]) -> list[str]:
        target, *others = map(int, args)
        for node, partition in self._partition.items():
            if partition in others:
                self._partition[node] = target
        return self._regroup()

    def _regroup(self) -> list[str]:
        self._form()
        verdicts = self.quorate()
        inquorate = [NodeId(node) for node, is_quorate in verdicts.items() if not is_quorate]
        if self._autofence_enabled and inquorate and len(inquorate) < len(verdicts):
            return self._stop(inquorate, "autofenced")
        return self.show()

    def _autofence(self, args: list[str]) -> list[str]:
        self._autofence_enabled = {"on": True, "off": False}[args[0].lower()]
        return self.show()[-1:]

    def _wait(self, args: list[str]) -> list[str]:
        seconds = float(args[0])
        if not 0 <= seconds <= WAIT_SECONDS_MAX:
            raise ValueError(f"expected 0 to {WAIT_SECONDS_MAX:g} seconds, got {seconds}")
        self._cluster.run_until(self._cluster.now + int(seconds * SECOND))
        return self.show()

    def _refuse_device(self, _: list[str]) -> list[str]:
        raise CommandError("quorum devices are not simulated")

    def _choose(self, args: list[str]) -> dict[NodeId, int]:
        """Parse arguments such as `3 1:4,5` into a partition per node, defaulting to 0."""
        chosen: dict[NodeId, int] = {}
        for word in args:
            partition, _, listed = word.rpartition(":")
            chosen |= {NodeId(int(number)): int(partition or 0) for number in listed.split(",")}
        for node in chosen:
            if node not in self._partition:
                raise CommandError(f"node {node} is not in the nodelist")
        if not chosen:
            raise ValueError("expected at least one node ID")
        return chosen

    def _form(self) -> None:
        """Apply the partitions and run until each has formed a ring and evaluated quorum."""
        self._cluster.heal()
        sides = {self._partition[node]: list[NodeId]() for node in self._partition}
        for node, partition in self._partition.items():
            sides[partition].append(node)
        self._cluster.partition(list(sides.values()))
        self._run_until(self._is_formed)

    def _run_until(self, predicate: Callable[[], bool]) -> None:
        end = self._cluster.now + FORM_NS_MAX
        while not predicate() and self._cluster.now < end:
            self._cluster.run_until(self._cluster.now + STEP_NS)

    def _is_formed(self) -> bool:
        running = list(self._running())
        members: dict[int, set[NodeId]] = {}
        for node, partition, _ in running:
            members.setdefault(partition, set()).add(node)
        return all(
            set(self._members(node)) == members[partition] and services.agreed
            for node, partition, services in running
        )


def run_session(
    commands: QuorumCommands, input_file: TextIO, output: TextIO, *, as_json: bool
) -> int:
    """Execute commands until the input ends. Return 1 if any failed, and 0 otherwise."""
    is_terminal = input_file.isatty()
    prompt = "" if as_json else PROMPT if is_terminal else f"#{PROMPT}"
    lines, status = commands.show(), 0
    while True:
        if as_json:
            lines = [json.dumps([state._asdict() for state in commands.states()])]
        output.write("".join(f"{text}\n" for text in lines))
        output.flush()
        sys.stdout.write(prompt)
        sys.stdout.flush()
        line = input_file.readline()
        args = line.split()
        if prompt and not is_terminal:
            sys.stdout.write(line or "\n")
        if not line or (args and args[0] in {"exit", "quit", "q"}):
            return status
        try:
            lines = commands.execute(line) if args and not args[0].startswith("#") else []
        except CommandError as reason:
            lines, status = [], 1
            sys.stderr.write(f"ERR: {reason}\n")


def run(file: str, output: str, output_format: str) -> int:
    """Run commands from stdin, writing text or JSON to the file `output`, or to stdout if ""."""
    as_json = output_format == "json"
    try:
        commands = QuorumCommands(read_text(file), file)
    except ConfigError as reason:
        sys.stderr.write(f"corosync-vqsim: {reason}\n")
        return 1
    if not output:
        return run_session(commands, sys.stdin, sys.stdout, as_json=as_json)
    with Path(output).open("w") as written:
        return run_session(commands, sys.stdin, written, as_json=as_json)


if __name__ == "__main__":
    sys.exit(run_command("corosync-vqsim", lambda: run(*sys.argv[1:])))
