"""A libvotequorum client that reads one command per line and prints each result as JSON.

Commands: `info NODE`, `expected VOTES`, `votes NODE VOTES`, `track`, `events`, `register NAME`,
`poll NAME VOTE [OFFSET]`, `unregister NAME` and `master NAME ALLOW`. OFFSET is added to the ring
sequence, to simulate a vote for the wrong ring.
"""

import ctypes
import json
import sys
from typing import Any

OK = 1
DISPATCH_ALL = 2
TRACK_CHANGES = 2
NAME_BYTES = 255


class Info(ctypes.Structure):
    _fields_ = [
        *(
            (name, ctypes.c_uint)
            for name in (
                "node", "state", "votes", "expected", "highest", "total", "quorum", "flags",
                "device_votes",
            )
        ),
        ("device_name", ctypes.c_char * NAME_BYTES),
    ]  # fmt: skip


class Node(ctypes.Structure):
    _fields_ = [("node", ctypes.c_uint32), ("state", ctypes.c_uint32)]


class RingId(ctypes.Structure):
    _fields_ = [("rep", ctypes.c_uint32), ("seq", ctypes.c_uint64)]


QuorumCall = ctypes.CFUNCTYPE(
    None,
    ctypes.c_uint64,
    ctypes.c_uint64,
    ctypes.c_uint32,
    ctypes.c_uint32,
    ctypes.POINTER(Node),
)
ExpectedCall = ctypes.CFUNCTYPE(None, ctypes.c_uint64, ctypes.c_uint64, ctypes.c_uint32)
NodelistCall = ctypes.CFUNCTYPE(
    None,
    ctypes.c_uint64,
    ctypes.c_uint64,
    RingId,
    ctypes.c_uint32,
    ctypes.POINTER(ctypes.c_uint32),
)


class Callbacks(ctypes.Structure):
    _fields_ = [("quorum", QuorumCall), ("expected", ExpectedCall), ("nodelist", NodelistCall)]


class Program:
    """A libvotequorum connection."""

    def __init__(self) -> None:
        self.library = ctypes.CDLL("libvotequorum.so.8")
        self.handle = ctypes.c_uint64()
        self.ring = RingId()
        self.events: list[Any] = []
        self.callbacks = Callbacks(
            QuorumCall(self.on_quorum), ExpectedCall(self.on_expected), NodelistCall(self.on_nodes)
        )
        self.call("initialize", ctypes.byref(self.handle), ctypes.byref(self.callbacks), first=True)

    def call(self, name: str, *arguments: Any, first: bool = False) -> int:
        function = getattr(self.library, f"votequorum_{name}")
        error: int = function(*arguments) if first else function(self.handle, *arguments)
        if first and error != OK:
            sys.exit(f"votequorum_{name}: {error}")
        return error

    def on_quorum(self, _handle: int, _context: int, quorate: int, count: int, nodes: Any) -> None:
        self.events.append(
            {"quorate": quorate, "nodes": [[n.node, n.state] for n in nodes[:count]]}
        )

    def on_expected(self, _handle: int, _context: int, votes: int) -> None:
        self.events.append({"expected": votes})

    def on_nodes(self, _handle: int, _context: int, ring: Any, count: int, nodes: Any) -> None:
        self.ring = RingId(ring.rep, ring.seq)
        self.events.append({"members": nodes[:count]})

    def do(self, verb: str, *words: str) -> Any:
        name = words[0].encode() if words else b""
        numbers = [int(word) if word.isdigit() else 0 for word in words]
        match verb:
            case "info":
                info = Info()
                error = self.call("getinfo", ctypes.c_uint(numbers[0]), ctypes.byref(info))
                if error != OK:
                    return error
                found = {field: getattr(info, field) for field, _ in Info._fields_}
                return found | {"device_name": info.device_name.decode()}
            case "expected":
                return self.call("setexpected", ctypes.c_uint(numbers[0]))
            case "votes":
                return self.call("setvotes", *map(ctypes.c_uint, numbers))
            case "track":
                return self.call("trackstart", ctypes.c_uint64(7), ctypes.c_uint(TRACK_CHANGES))
            case "events":
                self.call("dispatch", ctypes.c_int(DISPATCH_ALL))
                events, self.events = self.events, []
                return events
            case "register" | "unregister":
                return self.call(f"qdevice_{verb}", name)
            case "poll":
                ring = RingId(self.ring.rep, self.ring.seq + sum(numbers[2:]))
                return self.call("qdevice_poll", name, ctypes.c_uint(numbers[1]), ring)
            case "master":
                return self.call("qdevice_master_wins", name, ctypes.c_uint(numbers[1]))
        raise ValueError(verb)


if __name__ == "__main__":
    program = Program()
    for line in sys.stdin:
        print(json.dumps(program.do(*line.split())), flush=True)
