"""A single-node CPG server for testing the libqb server with real clients.

It prints "ready", serves until its standard input is closed, and then prints a JSON report.
SIGUSR1 pauses the CPG server and SIGUSR2 resumes it.
"""

import argparse
import asyncio
import itertools
import json
import os
import signal
import sys
from collections import Counter
from pathlib import Path
from random import Random
from typing import Any

from unisono._base.errors import CsError, WireError
from unisono._base.ids import ClientId, Credentials, NodeId, Pid, RingId, RingSeq
from unisono._base.log_events import Log
from unisono._os.linux.endpoint import default_endpoint, instance_endpoint
from unisono.engine.ipc.connection import DescriptorBudget
from unisono.engine.ipc.directory import sweep
from unisono.engine.ipc.qb import QbServer
from unisono.engine.ipc.server import Clients
from unisono.engine.ipc.shm import ShmConnection
from unisono.engine.ipc_interface import ClientConnected, ClientDisconnected, ClientRequest, Service
from unisono.engine.wire.ipc import cfg, cpg, qb, quorum
from unisono.engine.wire.ipc.qb import RING_HEADER_BYTES

NODE = NodeId(7)
RING = RingId(NODE, RingSeq(4))
EACCES = 13
PAGE_BYTES = 4096


class LocalCpg:
    """A handler that implements single-node CPG and the two CFG calls that tools use."""

    def __init__(self, uids: frozenset[int], pause_every: int = 0, corrupts: bool = False) -> None:
        self.clients = Clients()
        self.servers: dict[Service, QbServer] = {}
        self.services: dict[ClientId, Service] = {}
        self.pids: dict[ClientId, Pid] = {}
        self.groups: dict[bytes, dict[ClientId, cpg.Member]] = {}
        self.headers: dict[bytes, cpg.DeliverHeaders] = {}
        self.group_of: dict[ClientId, bytes] = {}
        self.iterations: dict[int, list[tuple[bytes, int, int]]] = {}
        self.handles = itertools.count(1)
        self.uids = uids
        self.pause_every = pause_every
        self.corrupts = corrupts
        self.multicasts = 0
        self.log_events: Counter[str] = Counter()

    def on_log(self, entry: Log) -> None:
        self.log_events[entry.event.name] += 1

    # -- Handler ---------------------------------------------------------------------------------

    def submit_run(self, client: object, messages: object) -> int:
        return 0

    def end_batch(self) -> None:
        pass

    def admit(self, service: Service, credentials: Credentials) -> int:
        """Admit root, the current user and the users given on the command line."""
        return 0 if credentials.uid in {0, os.geteuid(), *self.uids} else EACCES

    def submit(self, request: ClientConnected | ClientRequest | ClientDisconnected) -> None:
        match request:
            case ClientConnected(client, service, credentials):
                self.services[client] = service
                self.pids[client] = credentials.pid
                if self.corrupts and client > 1:
                    self.corrupt(client, Random(client))
            case ClientDisconnected(client):
                self.leave(client, cpg.Reason.PROCDOWN)
                del self.services[client]
            case ClientRequest(client, message):
                try:
                    self.serve(client, message)
                except WireError as reason:
                    self.clients.disconnect(client, str(reason))

    def corrupt(self, client: ClientId, rng: Random) -> None:
        """Keep corrupting a connection's ring files until the server drops it."""
        connection = self.clients.connections.get(client)
        if not isinstance(connection, ShmConnection):
            return
        ring = rng.choice(connection._rings)
        if rng.randrange(2):
            os.ftruncate(ring.header_fd, rng.choice([0, 1, PAGE_BYTES, RING_HEADER_BYTES]))
            os.ftruncate(ring.data_fd, rng.choice([0, PAGE_BYTES, 1 << 20]))
        else:
            os.pwrite(ring.header_fd, rng.randbytes(4), rng.randrange(0, RING_HEADER_BYTES, 4))
        asyncio.get_running_loop().call_later(rng.random() / 1000, self.corrupt, client, rng)

    def serve(self, client: ClientId, message: memoryview) -> None:
        if self.services[client] is Service.CPG:
            self.serve_cpg(client, message)
        elif self.services[client] is Service.QUORUM:
            self.serve_quorum(client, message)
        else:
            self.serve_cfg(client, message)

    def reply(self, client: ClientId, message: bytes) -> None:
        self.clients.reply(client, message)

    def notify(self, client: ClientId, pieces: list[bytes | bytearray | memoryview]) -> None:
        self.clients.notify(client, pieces)
        asyncio.get_running_loop().call_soon(self.clients.flush)

    # -- Quorum ----------------------------------------------------------------------------------

    def serve_quorum(self, client: ClientId, message: memoryview) -> None:
        match qb.message_id(message):
            case quorum.Request.GETTYPE:
                self.reply(client, quorum.encode_gettype_reply(quorum.TYPE_SET))
            case quorum.Request.TRACKSTART:
                self.count_votes(RING, quorate=True)
                self.reply(client, qb.encode_status(quorum.Response.TRACKSTART, CsError.OK))
            case _:
                self.reply(client, quorum.encode_getquorate_reply(True))

    def count_votes(self, ring: RingId, *, quorate: bool) -> None:
        for client, service in self.services.items():
            if service is Service.QUORUM:
                self.notify(client, [quorum.encode_notification(quorate, ring.seq, [NODE])])

    # -- CFG -------------------------------------------------------------------------------------

    def serve_cfg(self, client: ClientId, message: memoryview) -> None:
        match qb.message_id(message):
            case cfg.Request.LOCAL_GET:
                self.reply(client, cfg.encode_local_get_reply(NODE))
            case cfg.Request.GET_NODE_ADDRS:
                self.reply(client, cfg.encode_get_node_addrs_reply(cfg.AF_INET, [b"\x7f\0\0\1"]))
            case _:
                self.reply(client, qb.encode_status(0, CsError.INVALID_PARAM))

    # -- CPG -------------------------------------------------------------------------------------

    def serve_cpg(self, client: ClientId, message: memoryview) -> None:
        match qb.message_id(message):
            case cpg.Request.MCAST:
                _, payload = cpg.decode_mcast(message)
                self.multicast(client, payload)
            case cpg.Request.PARTIAL_MCAST:
                self.fragment(client, cpg.decode_partial_mcast(message))
            case cpg.Request.JOIN:
                join = cpg.decode_join(message)
                self.reply(client, qb.encode_status(cpg.Response.JOIN, CsError.OK))
                self.join(client, join)
            case cpg.Request.LEAVE:
                self.reply(client, qb.encode_status(cpg.Response.LEAVE, CsError.OK))
                self.leave(client, cpg.Reason.LEAVE)
            case cpg.Request.LOCAL_GET:
                self.reply(client, cpg.encode_local_get_reply(NODE))
            case cpg.Request.MEMBERSHIP:
                name = cpg.decode_membership_get(message)
                members = list(self.groups.get(name, {}).values())
                self.reply(client, cpg.encode_membership_reply(members))
            case cpg.Request.FINALIZE:
                self.reply(client, qb.encode_status(cpg.Response.FINALIZE, CsError.OK))
            case _:
                self.serve_iteration(client, message)

    def join(self, client: ClientId, join: cpg.Join) -> None:
        """Add a client to a group, and send it the ring configuration if it asked for it."""
        members = self.groups.setdefault(join.name, {})
        members[client] = cpg.Member(NODE, join.pid)
        self.group_of[client] = join.name
        self.headers.setdefault(join.name, cpg.DeliverHeaders(join.name))
        self.change(join.name, [], [cpg.Member(NODE, join.pid, cpg.Reason.JOIN)])
        if join.flags & cpg.JOIN_DELIVER_INITIAL_TOTEM_CONF:
            self.notify(client, [cpg.encode_totem_confchg(RING, [NODE])])

    def leave(self, client: ClientId, reason: cpg.Reason) -> None:
        """Remove a client from its group and notify all previous members, including that client."""
        name = self.group_of.pop(client, None)
        if name is None:
            return
        member = self.groups[name][client]._replace(reason=reason)
        receivers = list(self.groups[name])
        del self.groups[name][client]
        self.change(name, [member], [], receivers)

    def change(
        self,
        name: bytes,
        left: list[cpg.Member],
        joined: list[cpg.Member],
        receivers: list[ClientId] | None = None,
    ) -> None:
        """Send a configuration change to the group."""
        members = self.groups[name]
        event = cpg.encode_confchg(name, list(members.values()), left, joined)
        for client in members if receivers is None else receivers:
            self.notify(client, [event])

    def multicast(self, client: ClientId, payload: memoryview) -> None:
        """Deliver a message to every member of the sender's group."""
        name = self.group_of.get(client)
        if name is None:
            return
        header = self.headers[name].header(NODE, self.pids[client], len(payload))
        for member in self.groups[name]:
            self.notify(member, [header, payload])
        self.multicasts += 1
        if self.pause_every and self.multicasts % self.pause_every == 0:
            server = self.servers[Service.CPG]
            server.pause()
            asyncio.get_running_loop().call_later(0.002, server.resume)

    def fragment(self, client: ClientId, part: cpg.PartialMcast) -> None:
        """Deliver a fragment and acknowledge it."""
        name = self.group_of[client]
        header = cpg.partial_deliver_header(
            cpg.encode_name(name),
            NODE,
            self.pids[client],
            message_bytes=part.message_bytes,
            payload_bytes=len(part.payload),
            fragment=part.fragment,
        )
        for member in self.groups[name]:
            self.notify(member, [header, part.payload])
        self.reply(client, qb.encode_status(cpg.Response.PARTIAL_SEND, CsError.OK))

    def serve_iteration(self, client: ClientId, message: memoryview) -> None:
        """Serve a group iteration request."""
        match qb.message_id(message):
            case cpg.Request.ITERATION_INITIALIZE:
                cpg.decode_iteration_initialize(message)
                handle = next(self.handles)
                self.iterations[handle] = [
                    (name, member.node_id, member.pid)
                    for name, members in sorted(self.groups.items())
                    for member in members.values()
                ]
                self.reply(client, cpg.encode_iteration_initialize_reply(handle))
            case cpg.Request.ITERATION_NEXT:
                entries = self.iterations[cpg.decode_iteration_handle(message)]
                if entries:
                    self.reply(client, cpg.encode_iteration_next_reply(*entries.pop(0)))
                else:
                    end = cpg.encode_iteration_next_reply(error=CsError.NO_SECTIONS)
                    self.reply(client, end)
            case cpg.Request.ITERATION_FINALIZE:
                del self.iterations[cpg.decode_iteration_handle(message)]
                self.reply(client, qb.encode_status(cpg.Response.ITERATION_FINALIZE, CsError.OK))
            case _:
                self.reply(client, qb.encode_status(0, CsError.INVALID_PARAM))


def make_servers(
    handler: LocalCpg,
    kind: str,
    instance: Path | None = None,
    services: tuple[Service, ...] = (Service.CPG, Service.CFG),
    **limits: Any,
) -> None:
    """Start the servers of `services` for `handler` in the running loop."""
    for service in services:
        name = service.name.lower()
        endpoint = default_endpoint(name) if instance is None else instance_endpoint(instance, name)
        server = QbServer(
            service,
            endpoint,
            kind,
            handler,
            clients=handler.clients,
            log_events=handler.on_log,
            **limits,
        )
        server.start()
        handler.servers[service] = server


async def serve(options: argparse.Namespace) -> None:
    """Serve until standard input is closed."""
    handler = LocalCpg(frozenset(options.admit), options.pause_every, options.corrupt)
    handler.clients = Clients(DescriptorBudget(options.descriptors))
    swept = sweep()
    make_servers(
        handler,
        options.kind,
        options.instance,
        handshake_seconds_max=options.handshake_seconds,
    )
    descriptors = len(os.listdir("/proc/self/fd"))
    end = asyncio.Event()
    asyncio.get_running_loop().add_reader(sys.stdin, end.set)
    cpg_server = handler.servers[Service.CPG]
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, cpg_server.pause)
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, cpg_server.resume)
    print("ready", flush=True)
    await end.wait()
    left = len(os.listdir("/proc/self/fd")) - descriptors
    for server in handler.servers.values():
        server.close()
    report = {
        "log_events": handler.log_events,
        "descriptors_left": left,
        "clients": len(handler.services),
        "swept": swept,
    }
    print(json.dumps(report), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("kind", choices=["shm", "socket"])
    parser.add_argument("--admit", type=int, action="append", default=[])
    parser.add_argument("--pause-every", type=int, default=0)
    parser.add_argument("--corrupt", action="store_true", help="damage rings of all but client 1")
    parser.add_argument("--instance", type=Path)
    parser.add_argument("--descriptors", type=int, default=1024)
    parser.add_argument("--handshake-seconds", type=float, default=5.0)
    asyncio.run(serve(parser.parse_args()))


if __name__ == "__main__":
    main()
