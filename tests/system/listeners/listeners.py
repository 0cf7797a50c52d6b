"""The real programs, their listeners, and a valid conversation with each.

Every program runs in a fork of this process, so it inherits whatever a test has patched.
"""

import json
import os
import re
import select
import socket
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final
from unittest.mock import patch
from urllib.parse import urlsplit

import unisono.ais.daemon.main
import unisono.cli.metrics
import unisono.cli.watch.view
import unisono.fencing.daemon.main  # noqa: F401  # saves each fork the imports
from tests.ais.services.test_random import OPEN_REQUESTS, RequestGenerator
from tests.fencing.agent.host import receive
from tests.rigs.processes import members
from tests.rigs.processes.daemons import UNISONOD, wait_for_exits
from tests.rigs.processes.programs import Process, running, wait_for_log, wait_until
from tests.rigs.processes.usage import list_children
from unisono import ClusterError, blocking
from unisono._base.control import make_header
from unisono._os.linux.endpoint import Endpoint
from unisono._os.linux.syscalls import pidfd_open
from unisono.ais import blocking as ais
from unisono.ais.wire import evt
from unisono.ais.wire import stream as ais_wire
from unisono.cli.demo.local_cluster import PORT, configuration, free_network, make_key
from unisono.engine.client import qb_client
from unisono.engine.wire import stream_protocol as stream
from unisono.engine.wire.ipc import cfg, cmap, cpg, qb, quorum, votequorum
from unisono.fencing.core import last_runs
from unisono.fencing.wire import protocol as fence
from unisono.replication.admin import ADMIN_LEVELS
from unisono.store.client.remote import channel
from unisono.store.wire import messages
from unisono.store.wire.tls import ACCEPTED, load_credentials

SECONDS_MAX: Final = 60
TROUBLE: Final = re.compile(r"Internal error while serving|Traceback|\bcrit\b")
"""What the programs log about an unexpected exception, whether or not they survive it."""
READ_BYTES: Final = 1 << 20
THIS_PROCESS: Final = "pid {pid}"


class Channel:
    """A client's socket, on which a reset counts as the end of the stream."""

    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock
        sock.settimeout(SECONDS_MAX)

    def send(self, data: bytes) -> None:
        with suppress(ConnectionError, ssl.SSLError):
            self.socket.sendall(data)

    def receive(self, seconds: float = SECONDS_MAX) -> bytes | None:
        """Return the next data, b"" at the end of the stream, or None if nothing comes in time."""
        if not select.select([self.socket], [], [], seconds)[0]:
            return None
        with suppress(ConnectionError, ssl.SSLError):
            return self.socket.recv(READ_BYTES)
        return b""

    def hang_up(self) -> None:
        with suppress(OSError):
            socket.socket.shutdown(self.socket, socket.SHUT_WR)  # keeps a TLS session readable

    def wait_closed(self) -> bytes:
        """Return what the server sends before it closes the connection."""
        received = b""
        while data := self.receive():
            received += data
        assert data is not None, "the server has left the connection open"
        return received

    def close(self) -> None:
        self.socket.close()


class QbChannel(Channel):
    """A libqb connection, whose set-up socket shows when the daemon has closed it."""

    def __init__(self, path: Path) -> None:
        self._client = qb_client.connect(Endpoint(path.name, path), timeout_seconds=SECONDS_MAX)
        self.socket = self._client._stream

    def send(self, data: bytes) -> None:
        with suppress(ClusterError):
            self._client.try_send((data,))
            self._client.announce()

    def receive(self, seconds: float = SECONDS_MAX) -> bytes | None:
        with suppress(ClusterError):
            return self._client.read_reply(seconds)
        return b""

    def wait_closed(self) -> bytes:
        return Channel(self.socket).wait_closed()

    def close(self) -> None:
        self._client.close()


class DatagramChannel(Channel):
    def hang_up(self) -> None:
        pass

    def wait_closed(self) -> bytes:
        return b""


@dataclass
class Listener:
    """How to talk to one socket of a program."""

    connect: Callable[[], Channel]
    """Connects, and does the handshake unless `script` includes it."""
    script: Callable[[Random], list[bytes]]
    """Returns the messages of a valid conversation."""
    peer: str = THIS_PROCESS
    """What the log must call this client."""
    body_offset: int = 0
    repair: Callable[[bytes], bytes] = bytes
    """Gives a mutated message the length or signature that it needs to get any further."""
    is_harmless: Callable[[bytes], bool] = lambda _message: True
    """Whether a message may be sent. Administrators are allowed to stop a daemon."""
    weight: int = 1
    """How many times the usual number of conversations to hold, if they are cheap."""
    has_handshake: bool = False
    """Whether `connect` waits for the program to respond."""


@dataclass
class Program:
    process: Process
    log: Path
    serve_good_client: Callable[[], None] = lambda: None
    listeners: dict[str, Listener] = field(default_factory=dict)


Start = Callable[[Path], AbstractContextManager[Program]]


@contextmanager
def _run(log: Path, ready: str, *command: object) -> Iterator[Program]:
    with ExitStack() as stack, running(*command, fork=True, log=log) as process:
        try:
            wait_for_log(process, log, ready)
            # After a failure, the crash dumper would write into a directory that is being removed.
            stack.callback(wait_for_exits, [*map(pidfd_open, list_children(process.pid))])
            yield Program(process, log)
        finally:
            process.terminate()  # SIGKILL would leave shared memory behind, and lose log lines
            process.wait(SECONDS_MAX)


def _unix(path: Path) -> Channel:
    return Channel(Endpoint(path.name, path).connect(SECONDS_MAX))


def _tcp(address: tuple[str, int]) -> Channel:
    channel = Channel(socket.create_connection(address, SECONDS_MAX))
    channel.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return channel


def _udp(source: tuple[str, int], target: tuple[str, int]) -> Channel:
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.bind(source)
    sock.connect(target)
    return DatagramChannel(sock)


def _greet(connect: Callable[[], Channel], hello: bytes) -> Channel:
    channel = connect()
    channel.send(hello)
    assert channel.receive()
    return channel


def _with_length(message: bytes, offset: int = 0, excluded: int = 0) -> bytes:
    length = max(len(message) - excluded, 0).to_bytes(4, "little")
    return message[:offset] + length + message[offset + 4 :]


def _free_address() -> tuple[str, int]:
    return f"{free_network(1)}1", 17_802


def _status_listener(path: Path) -> Listener:
    return Listener(partial(_unix, path), lambda _: [json.dumps(make_header()).encode()])


# -- unisonod --------------------------------------------------------------------------------------

STREAM_REQUESTS: Final = (
    stream.encode_join(b"fuzz", rings=True),
    stream.encode_query(1, stream.QueryType.STATUS, stream.WITH_DIAGNOSIS),
    stream.encode_query(2, stream.QueryType.MEMBERS, b"fuzz"),
    stream.encode_query(3, stream.QueryType.REPLICA, stream.RELAY_OFFER),
    stream.encode_send(stream.encode_batch([b"one", b""])),
    stream.DATAGRAM_FRAME.pack(stream.DATAGRAM_FRAME.size + 1, stream.DATAGRAM_KIND, 1, 1) + b"x",
    stream.encode_query(4, stream.QueryType.VOTE, b"\1"),
    stream.encode_keyring(5, stream.Verb.SHOW),
    stream.encode_leave(),
)
QB_REQUESTS: Final = {
    "cpg": (
        cpg.encode_mcast(b"one"),
        cpg.encode_membership_get(b"fuzz"),
        cpg.encode_iteration_initialize(cpg.IterationType.ALL),
        cpg.encode_iteration_next(1),
    ),
    "cmap": (
        cmap.encode_track_add(b"fuzz.", 15, 1),
        cmap.encode_set(b"fuzz.key", cmap.ValueType.UINT32, bytes(4)),
        cmap.encode_get(b"fuzz.key", 4),
        cmap.encode_set_current_map(0),
        cmap.encode_iter_init(b"runtime."),
        cmap.encode_iter_next(1),
        cmap.encode_delete(b"fuzz.key"),
    ),
    "cfg": (cfg.encode_trackstart(), cfg.encode_get_node_addrs(1), cfg.encode_node_status_get(1)),
    "quorum": (quorum.encode_model_gettype(1), quorum.encode_trackstart(1)),
    "votequorum": (
        votequorum.encode_setexpected(2),
        votequorum.encode_setvotes(1, 1),
        votequorum.encode_device_name(votequorum.Request.QDEVICE_REGISTER, b"fuzz"),
        votequorum.encode_getinfo(1),
    ),
}
QB_BODY_BYTES: Final = (0, 8, 16, 136, 264, 280, 520)
"""With these sizes, a body of zeros is valid for the requests that only libqb's clients send."""
_STOPPING: Final = (bytes([cfg.Request.KILLNODE]), bytes([cfg.Request.TRYSHUTDOWN]))


def _qb_script(service: str, random: Random) -> list[bytes]:
    size = random.choice(QB_BODY_BYTES)
    other = qb.REQUEST_HEADER.pack(random.randrange(13), qb.REQUEST_HEADER.size + size)
    script = [*QB_REQUESTS[service], other + bytes(size)]
    if service == "cpg":
        return [
            cpg.encode_join(b"fuzz", os.getpid()),
            *script,
            cpg.encode_leave(b"fuzz", os.getpid()),
        ]
    return script


@contextmanager
def unisonod(
    directory: Path, *, ipc_type: str = "shm", transport: str = "", nodes: int = 1
) -> Iterator[Program]:
    """Run node 1. If there is a node 2, the listener "ring" gets datagrams from its address."""
    network, config, instance = free_network(2), directory / "ring.conf", directory / "ring"
    text = configuration(nodes, network, make_key(directory))
    text = text.replace("version: 2\n", f"version: 2\n{transport}\n").replace("1000", "300")
    config.write_text(f"{text}system {{\n    qb_ipc_type: {ipc_type}\n}}\n")
    command = *UNISONOD, "-f", "-c", config, "--instance", instance, "--node-id", 1

    def serve_good_client() -> None:
        with blocking.connect(instance, timeout=SECONDS_MAX) as node, node.group("good") as group:
            group.send(b"message")
            while not isinstance(group.next(SECONDS_MAX), blocking.Message):
                pass

    with ExitStack() as stack:
        if nodes > 1:
            peer = stack.enter_context(_udp((f"{network}2", PORT), (f"{network}1", PORT)).socket)
        program = stack.enter_context(_run(directory / "ring.log", "provide service", *command))
        program.serve_good_client, listeners = serve_good_client, program.listeners
        connect, hello = partial(_unix, instance / "unisono.sock"), stream.encode_hello()
        listeners["stream-handshake"] = Listener(connect, lambda _: [hello], repair=_with_length)
        listeners["stream"] = Listener(
            partial(_greet, connect, hello),
            lambda _: [*STREAM_REQUESTS],
            repair=_with_length,
            has_handshake=True,
        )
        listeners["qb-handshake"] = Listener(
            partial(_unix, instance / "cpg"), lambda _: [qb.encode_connect_request(1 << 16)]
        )
        for service in QB_REQUESTS:
            listeners[service] = Listener(
                partial(QbChannel, instance / service),
                partial(_qb_script, service),
                repair=partial(_with_length, offset=8),
                has_handshake=True,
            )
        listeners["cfg"].is_harmless = lambda message: not message.startswith(_STOPPING)
        listeners["status"] = _status_listener(instance / "status.sock")
        if nodes > 1:
            listeners["ring"] = _reflect(peer)
        yield program


def _reflect(peer: socket.socket) -> Listener:
    """Send the daemon its own first datagrams, which are valid apart from their sender."""
    datagrams = [peer.recv(READ_BYTES)]
    while select.select([peer], [], [], 0)[0]:
        datagrams.append(peer.recv(READ_BYTES))
    return Listener(lambda: DatagramChannel(peer.dup()), lambda random: [random.choice(datagrams)])


# -- HTTP ------------------------------------------------------------------------------------------


def _http_listener(url: str, *paths: str) -> Listener:
    parts = urlsplit(url)

    def script(random: Random) -> list[bytes]:
        return [
            f"GET {parts.path}{random.choice(paths)} HTTP/1.1\r\nHost: localhost:80\r\n"
            "Accept: application/openmetrics-text; version=1.0\r\n"
            "Content-Length: 0\r\n\r\n".encode()
        ]

    address = parts.hostname or "", parts.port or 0
    return Listener(partial(_tcp, address), script, "127.0.0.1", weight=5)


def _get(listener: Listener) -> None:
    channel = listener.connect()
    with channel.socket:
        channel.send(*listener.script(Random(0)))
        assert channel.wait_closed().startswith(b"HTTP/1.1 200 ")


@contextmanager
def exporter(directory: Path, command: str) -> Iterator[Program]:
    """Run `unisono metrics` or `unisono view`, for a daemon that is not running."""
    log, pattern = directory / f"{command}.log", r"http://[\d.:]+(/[\w-]{20,})?"
    options = "--instance", directory, "--listen", "127.0.0.1:0"
    with _run(log, pattern, "-m", "unisono", command, *options) as program:
        url = re.search(pattern, log.read_text())
        assert url
        paths = ("/metrics",) if command == "metrics" else ("/", "/snapshot.json")
        program.listeners["http"] = _http_listener(url[0], *paths)
        program.serve_good_client = partial(_get, program.listeners["http"])
        yield program


# -- unisono member --------------------------------------------------------------------------------

PROBE_PATHS: Final = (*["/livez"] * 10, "/readyz", "/metrics")
"""The member makes successive requests for the last two wait."""


def _record_client(address: str) -> list[Any]:
    """Return the messages with which a real client uses objects of each kind."""
    with (
        patch.object(channel, "encode_frame", wraps=messages.encode_frame) as encode,
        blocking.connect(address, timeout=SECONDS_MAX) as client,
    ):
        table, jobs = client.open("table", blocking.Dict), client.open("jobs", blocking.Queue)
        table.set("key", {"list": [1, 2.5]}, ttl=100)
        table.increment("number")
        table.get_many(["key", "number"])
        [*table.items()]
        table.pop("key")
        jobs.put("job")
        with jobs.reserve():
            jobs.count()
        client.open("set", blocking.Set).add(1)
        client.open("counter", blocking.Counter).add()
        with client.lock("lock"):
            client.admin.locks()
        client.grant_lease(100).revoke()
        client.admin.objects()
        client.delete("set")
    return [call.args[0] for call in encode.call_args_list]


def _store_script(recorded: Sequence[Any], random: Random) -> list[bytes]:
    writes = [each for each in recorded if isinstance(each, messages.Write)]
    reads = [each for each in recorded if isinstance(each, messages.Read)]
    requests: list[messages.FromClient] = [
        messages.Write(number + 1, number, 0, (), each.kind, each.name, each.runs)
        for number, each in enumerate(random.sample(writes, 3), 1)
    ]
    for number, each in enumerate(random.sample(reads, 2), 5):
        requests.append(messages.Read(number, each.kind, each.name, each.method, each.arguments))
    lease, secret = random.randrange(1, 200), bytes(messages.SECRET_BYTES)
    rest = messages.Cancel(5), messages.Renew(7, lease), messages.Resume(8, lease, secret, 1)
    return [*map(messages.encode_frame, [*requests, random.choice(rest)])]


def _open_session(connect: Callable[[], Channel], greeting: bytes) -> Channel:
    channel, received = connect(), bytearray()
    secret = os.urandom(messages.SECRET_BYTES)
    channel.send(greeting + messages.encode_frame(messages.OpenSession(1, secret, 30.0)))
    while not isinstance(message := messages.take_from_member(received), messages.Reply):
        if message is None:
            if not (data := channel.receive()):
                break
            received += data
    return channel


def _tls(address: tuple[str, int], context: ssl.SSLContext) -> Channel:
    channel = Channel(context.wrap_socket(_tcp(address).socket))
    with suppress(OSError):
        channel.socket.recv(len(ACCEPTED))
    return channel


def _client_hello(context: ssl.SSLContext) -> bytes:
    output = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), output).do_handshake()
    return output.read()


@contextmanager
def member(directory: Path) -> Iterator[Program]:
    """Run a cluster of one. The client on "tls" is no administrator."""
    cluster = members.MemberCluster(directory, 1, fork=True)
    (unix,), (tls,), data = cluster.sockets, cluster.tls, directory / "data"
    host = tls.partition(":")[0]
    address, probe = (host, members.CLIENT_PORT), f"{host}:{members.CLIENT_PORT + 1}"
    options = "--listen", *cluster.peers, "--peers", *cluster.peers, "--key-file", cluster.key_file
    command = "member", *options, "--serve", unix, tls, "--data-dir", data, "--probe", probe
    context = load_credentials(cluster.issue("fuzz"))

    def serve_good_client() -> None:
        with blocking.connect(unix, timeout=SECONDS_MAX) as client:
            client.open("good", blocking.Counter).add()
        _get(program.listeners["probe"])

    with _run(directory / "member.log", "Serving clients", "-m", "unisono", *command) as program:
        recorded = _record_client(unix)
        hello, script = messages.encode_frame(recorded[0]), partial(_store_script, recorded)
        framed = partial(Listener, body_offset=4, repair=partial(_with_length, excluded=4))
        local, owner = (partial(_unix, path) for path in (Path(unix[5:]), data / "owner.sock"))
        remote = partial(_tls, address, context)
        session = partial(framed, script=script, has_handshake=True)
        program.serve_good_client = serve_good_client
        program.listeners = {
            "probe": _http_listener(f"http://{probe}", *PROBE_PATHS),
            "hello": framed(local, lambda _: [hello]),
            "unix": session(partial(_open_session, local, hello)),
            "owner": session(partial(_open_session, owner, hello)),
            "tls": session(partial(_open_session, remote, hello), peer="fuzz on 127.0.0.1"),
            "tls-handshake": Listener(
                partial(_tcp, address), lambda _: [_client_hello(context)], "127.0.0.1"
            ),
        }
        yield program


# -- unisono-aisd ----------------------------------------------------------------------------------

SUBSCRIPTIONS: Final = 20
"""Enough that the daemon estimates the cost of each request to publish."""


def _ais_frames(requests: Sequence[Any]) -> list[bytes]:
    numbered = enumerate(requests, 1)
    return [ais_wire.encode_frame(ais_wire.FrameKind.REQUEST, each, n) for n, each in numbered]


def _ais_script(random: Random) -> list[bytes]:
    generator = RequestGenerator(random)
    generator.handles = {type(each).__module__: [1, 2, 3] for each in OPEN_REQUESTS}
    requests = [generator.any_request(0, sequence) for sequence in range(2, 5)]
    return _ais_frames([random.choice(OPEN_REQUESTS), evt.Publish(1, (b"p",)), *requests])


def _admin_script(random: Random) -> list[bytes]:
    command, *arguments = random.choice(
        (("status",), ("download", "", 0), ("begin_backup", True), ("move_primary", "node1"))
    )
    request = {"command": command, "arguments": arguments, "timeout": 1}
    return [json.dumps(make_header(ADMIN_LEVELS) | request).encode()]


@contextmanager
def aisd(directory: Path) -> Iterator[Program]:
    instance, config, state = directory / "ring", directory / "ais.conf", directory / "state"
    config.write_text(
        f"ais {{\nadmit: uid={os.geteuid()}\nkey_file: {make_key(directory, 'ais.key')}\n"
        f"instance: {instance}\nstate_dir: {state}\n}}\n"
        "logging {\nto_syslog: no\nto_stderr: yes\n}\n"
    )
    command = "-m", "unisono.ais.daemon", "-f", "-c", config, "--instance", instance
    with (
        unisonod(directory),
        _run(directory / "ais.log", "starting up", *command) as program,
        ExitStack() as stack,
    ):
        connect = partial(_unix, instance / "ais.sock")
        hello = ais_wire.encode_frame(ais_wire.FrameKind.HELLO, ais_wire.Hello())
        program.listeners = {
            "hello": Listener(connect, lambda _: [hello], repair=_with_length),
            "requests": Listener(
                partial(_greet, connect, hello),
                _ais_script,
                body_offset=ais_wire.HEADER.size + 2,
                repair=_with_length,
                has_handshake=True,
            ),
            "status": _status_listener(instance / "ais-status.sock"),
            "admin": Listener(partial(_unix, state / "admin.sock"), _admin_script),
        }
        wait_until(lambda: _is_serving(instance), process=program.process, log=program.log)
        session = stack.enter_context(ais.connect(instance, timeout=SECONDS_MAX))
        for _ in range(SUBSCRIPTIONS):
            events = stack.enter_context(session.channel("good", create=True))
            stack.enter_context(events.subscribe())
        program.serve_good_client = lambda: events.publish(b"event")
        yield program


def _is_serving(instance: Path) -> bool:
    with suppress(OSError), (channel := _unix(instance / "ais-status.sock")).socket:
        return bool(json.loads(channel.wait_closed())["ais"]["serves"])
    return False


# -- unisono-fenced --------------------------------------------------------------------------------

FENCED: Final = """
fence_virtd {{ listener = "tcp, multicast"; backend = "null"; source_rate = "100000"; }}
listeners {{
    tcp {{ key_file = "{key}"; address = "{host}"; port = "{port}"; }}
    multicast {{
        key_file = "{key}"; interface = "lo"; port = "{udp_port}"; callback_ports = "{udp_port}";
    }}
}}
backends {{ null {{ machines = "web, db"; }} }}
logging {{ to_stderr = "yes"; to_syslog = "no"; }}
"""
SHA256: Final = 2


class AgentChannel(Channel):
    """A connection to unisono-fenced that passes the challenge after any request."""

    def __init__(self, address: tuple[str, int], source: str, key: bytes) -> None:
        super().__init__(socket.create_connection(address, SECONDS_MAX, (source, 0)))
        self._key = key

    def send(self, data: bytes) -> None:
        super().send(data + bytes(fence.REQUEST_BYTES + fence.BLOCK_BYTES)[len(data) :])
        with suppress(ConnectionError):
            if challenge := receive(self.socket, 2 * fence.BLOCK_BYTES)[fence.BLOCK_BYTES :]:
                super().send(fence.answer_challenge(SHA256, self._key, challenge))


def _fence_request(key: bytes, random: Random, **fields: Any) -> list[bytes]:
    action = fields.pop("action", random.choice((*range(9), fence.EXPLAIN)))
    fields |= {"random": random.randbytes(fence.RANDOM_BYTES), "seqno": random.getrandbits(32)}
    return [fence.encode_request(fence.Request(action, "web", hash_type=SHA256, **fields), key)]


def _sign(key: bytes, message: bytes) -> bytes:
    body = message[: fence.REQUEST_BYTES - fence.BLOCK_BYTES]
    return body + fence._keyed_hash(SHA256, key, body + bytes(fence.BLOCK_BYTES))


def _host_datagrams(key: bytes, signer: last_runs.Signer, random: Random) -> list[bytes]:
    (secret,) = last_runs.derive_secrets("web", "", [key])
    tags = last_runs.make_tag(secret), last_runs.make_tag(secret, signer.host)
    entry = last_runs.ReportEntry(*tags, random.choice([*last_runs.Presence]))
    kind, nonce = random.choice([*last_runs.ReportKind]), random.randbytes(last_runs.NONCE_BYTES)
    report = last_runs.Report(signer.host, kind, True, random.getrandbits(62), nonce, [entry])
    host_id = random.randbytes(last_runs.HOST_ID_BYTES)
    return [signer.encode(report), last_runs.encode_announcement(host_id, key)]


@contextmanager
def fenced(directory: Path) -> Iterator[Program]:
    """Run a daemon without a cluster, whose hypervisor only pretends."""
    key_file, config, address = make_key(directory), directory / "fenced.conf", _free_address()
    with _udp(("127.0.0.1", 0), address).socket as reserved:
        udp_port = reserved.getsockname()[1]
    key, signer, sources = key_file.read_bytes(), last_runs.Signer(b"fuzz"), Random(0)
    config.write_text(
        FENCED.format(key=key_file, host=address[0], port=address[1], udp_port=udp_port)
    )
    command = "-m", "unisono.fencing.daemon", "-F", "-f", config, "--instance", directory

    def choose_source() -> str:  # each failed handshake makes the daemon ignore its source a while
        return f"127.0.{sources.randrange(1, 255)}.{sources.randrange(1, 255)}"

    def serve_good_client() -> None:
        with (agent := AgentChannel(address, "127.0.0.1", key)).socket:
            agent.send(*_fence_request(key, sources, action=fence.HOSTLIST))
            assert agent.wait_closed().startswith(bytes([fence.HOST_LIST]))

    def send_datagrams() -> Channel:
        return _udp(("127.0.0.1", 0), ("127.0.0.1", udp_port))

    callback = {"address": socket.inet_aton("127.0.0.1"), "family": 2, "port": udp_port}
    with _run(directory / "fenced.log", "Serving", *command) as program:
        signed = partial(Listener, peer="127.0.", repair=partial(_sign, key))
        program.serve_good_client = serve_good_client
        program.listeners = {
            "tcp": signed(
                lambda: AgentChannel(address, choose_source(), key), partial(_fence_request, key)
            ),
            "multicast": signed(send_datagrams, partial(_fence_request, key, **callback)),
            "reports": Listener(
                send_datagrams,
                partial(_host_datagrams, key, signer),
                "127.0.",
                repair=lambda data: data[:-64] + signer._key.sign(data[:-64]),
            ),
            "status": _status_listener(directory / "fenced-status.sock"),
        }
        yield program
