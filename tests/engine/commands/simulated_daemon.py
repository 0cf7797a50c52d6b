"""An in-process fake of a three-node cluster that answers the requests of the Corosync tools."""

import re
import socket
from collections import deque
from dataclasses import dataclass, field

from unisono._base.errors import ClusterError, ConnectionLost, CsError
from unisono._base.ids import NodeId, Pid, RingId, RingSeq
from unisono._os.linux.endpoint import Endpoint
from unisono.engine.client.cmap_client import TYPE_NAMES
from unisono.engine.wire.ipc import cfg, cmap, cpg, qb, quorum, votequorum
from unisono.engine.wire.ipc.votequorum import InfoFlag

LINE = re.compile(r"(\S+) \((\w+)\) = (.*)")
NODES = (1, 2, 3)


def read_keys(text: str) -> dict[str, tuple[int, bytes]]:
    """Parse the output of corosync-cmapctl into CMAP entries."""
    keys = {}
    for name, type_name, shown in filter(None, map(_matched, text.splitlines())):
        kind = TYPE_NAMES[type_name]
        is_text, is_real = type_name == "str", type_name in {"flt", "dbl"}
        value = shown if is_text else float(shown) if is_real else int(shown)
        keys[name] = (int(kind), cmap.encode_value(kind, value))
    return keys


def _matched(line: str) -> tuple[str, ...] | None:
    found = LINE.fullmatch(line)
    return found and found.groups()


@dataclass
class SimulatedDaemon:
    """The state of the fake daemon. `members` are the nodes in its partition."""

    keys: dict[str, tuple[int, bytes]]
    members: tuple[int, ...] = NODES
    ring: tuple[int, int] = (1, 9)
    votes: dict[int, int] = field(default_factory=lambda: dict.fromkeys(NODES, 1))
    device: bool = False
    groups: tuple[tuple[bytes, int, int], ...] = ()
    injected_error: CsError | None = None
    """If set, every connection attempt fails with this error."""
    failing_requests: dict[tuple[str, int], CsError] = field(default_factory=dict)
    """Errors to return for specific requests, by service name and request ID."""

    def connect(self, endpoint: Endpoint) -> "Connection":
        """Stand in for opening a libqb connection."""
        if self.injected_error is not None:
            raise ClusterError(self.injected_error)
        return Connection(self, endpoint.name)

    @staticmethod
    def address(node: int) -> str:
        return f"10.99.7.{node}"


class Connection:
    """A client connection to one service of the fake daemon."""

    def __init__(self, daemon: SimulatedDaemon, service: str) -> None:
        self._daemon = daemon
        self._dispatch = getattr(self, f"_{service}")
        self._service = service
        self._events: deque[bytes] = deque()
        self._iterated: list[str] = []
        self._processes = deque(daemon.groups)
        self.closed = False

    def call(self, request: bytes, _: float) -> bytes:
        if self.closed:
            raise ConnectionLost("the connection is closed")
        message = memoryview(request)
        ident = qb.message_id(message)
        injected_error = self._daemon.failing_requests.get((self._service, ident))
        if injected_error is not None:
            return qb.encode_status(0, injected_error)
        response: bytes | None = self._dispatch(ident, message)
        return qb.encode_status(0, CsError.OK) if response is None else response

    def read_event(self) -> bytes | None:
        return self._events.popleft() if self._events else None

    def close(self) -> None:
        self._events.clear()
        self.closed = True

    def fileno(self) -> int:
        raise AssertionError("the tool is waiting for an event that will never arrive")

    def _cmap(self, ident: int, message: memoryview) -> bytes | None:
        keys = self._daemon.keys
        match ident:
            case cmap.Request.GET:
                name, size = cmap.decode_get(message)
                found = keys.get(name.decode())
                if found is None:
                    return cmap.encode_get_failure(CsError.NOT_EXIST)
                return cmap.encode_get_reply(*found, size)
            case cmap.Request.SET:
                written = cmap.decode_set(message)
                keys[written.key.decode()] = (written.type, written.value)
            case cmap.Request.ITER_INIT:
                prefix = cmap.decode_iter_init(message).decode()
                self._iterated = sorted((k for k in keys if k.startswith(prefix)), reverse=True)
                return cmap.encode_iter_init_reply(1)
            case cmap.Request.ITER_NEXT:
                if not self._iterated:
                    return cmap.encode_iter_next_reply(error=CsError.NO_SECTIONS)
                name = self._iterated.pop()
                return cmap.encode_iter_next_reply(name.encode(), len(keys[name][1]), keys[name][0])
        return None

    def _cfg(self, ident: int, message: memoryview) -> bytes | None:
        daemon = self._daemon
        match ident:
            case cfg.Request.LOCAL_GET:
                return cfg.encode_local_get_reply(1)
            case cfg.Request.GET_NODE_ADDRS:
                node = cfg.decode_get_node_addrs(message)
                if node not in NODES:
                    return cfg.encode_get_node_addrs_reply(0, [], CsError.NOT_EXIST)
                address = socket.inet_aton(daemon.address(node))
                return cfg.encode_get_node_addrs_reply(cfg.AF_INET, [address])
            case cfg.Request.NODESTATUSGET:
                node, _ = cfg.decode_node_status_get(message)
                is_up = node in daemon.members
                ends = (daemon.address(1), daemon.address(node))
                link = cfg.Link(is_up, 1397, *ends, dynamic=False)
                return cfg.encode_node_status_reply(node, [link], reachable=is_up)
        return None

    def _quorum(self, ident: int, message: memoryview) -> bytes | None:
        if ident == quorum.Request.MODEL_GETTYPE:
            return quorum.encode_model_gettype_reply(quorum.TYPE_SET)
        if ident == quorum.Request.TRACKSTART:
            members = self._daemon.members
            ring = RingId(NodeId(self._daemon.ring[0]), RingSeq(self._daemon.ring[1]))
            self._events.append(quorum.encode_v1_nodelist(ring, members, [], []))
            self._events.append(quorum.encode_v1_quorum(len(members) > 1, ring, members))
        return None

    def _votequorum(self, ident: int, message: memoryview) -> bytes | None:
        if ident != votequorum.Request.GETINFO:
            return None
        daemon = self._daemon
        node = votequorum.decode_getinfo(message)
        expected = sum(daemon.votes.values()) + daemon.device
        total = sum(daemon.votes[member] for member in daemon.members) + daemon.device
        needed = expected // 2 + 1
        flags = InfoFlag.QUORATE if total >= needed else InfoFlag(0)
        if daemon.device:
            flags |= InfoFlag.QDEVICE_REGISTERED
            flags |= InfoFlag.QDEVICE_ALIVE | InfoFlag.QDEVICE_CAST_VOTE
        return votequorum.encode_getinfo_reply(
            votequorum.Info(
                node,
                votequorum.NodeState.MEMBER,
                daemon.votes[node],
                expected,
                expected,
                total,
                needed,
                flags,
                int(daemon.device),
                b"Qdevice" if daemon.device else b"",
            )
        )

    def _cpg(self, ident: int, message: memoryview) -> bytes | None:
        match ident:
            case cpg.Request.ITERATION_INITIALIZE:
                kind, _ = cpg.decode_iteration_initialize(message)
                if kind == cpg.IterationType.NAME_ONLY:
                    names = dict.fromkeys(name for name, _, _ in self._processes)
                    self._processes = deque((name, 0, 0) for name in names)
                return cpg.encode_iteration_initialize_reply(1)
            case cpg.Request.ITERATION_NEXT:
                if not self._processes:
                    return cpg.encode_iteration_next_reply(error=CsError.NO_SECTIONS)
                name, node, pid = self._processes.popleft()
                return cpg.encode_iteration_next_reply(name, NodeId(node), Pid(pid))
        return None
