"""What peers without credentials can take from a member."""

import asyncio
import resource
import socket
import ssl
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.rigs.processes.members import UNISONO, Member
from tests.rigs.processes.programs import running
from tests.store.server.gateway.test_authentication import HOST, KEY, Site, until, visit
from unisono import blocking
from unisono.store.server.certificates import NEVER, Authority
from unisono.store.server.gateway import budget
from unisono.store.server.gateway.listeners import Handshakes, create_member_context
from unisono.store.wire.permissions import URI_BYTES_MAX, Permissions
from unisono.store.wire.tls import create_context

FLOOD = 12


def make_hello() -> bytes:
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        create_context(is_server=False).wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    return outgoing.read()


def make_unfinished_hello(size: int) -> bytes:
    """Return records with the first `size` bytes of a longer message."""
    message = b"\x01" + (60_000).to_bytes(3) + bytes(size)
    parts = (message[start : start + 8_000] for start in range(0, len(message), 8_000))
    return b"".join(b"\x16\x03\x01" + len(part).to_bytes(2) + part for part in parts)


SHAPES = {
    "nothing": (lambda: b"", 8),
    "a hello": (make_hello, 4),
    "a header": (lambda: make_unfinished_hello(0), 2),
    "half a hello": (lambda: make_hello()[:100], 2),
    "a hello and more": (lambda: make_hello() + b"\x17\x03\x03", 2),
    "almost too much": (lambda: make_unfinished_hello(budget.HANDSHAKE_BYTES_MAX - 100), 2),
    "too much": (lambda: make_unfinished_hello(budget.HANDSHAKE_BYTES_MAX), 0),
}


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.mark.parametrize("shape", SHAPES)
async def test_expensive_stages_hold_fewer_peers(
    shape: str, stack: ExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(budget, "BEGUN_HANDSHAKES_MAX", 4)
    monkeypatch.setattr(budget, "IRREGULAR_HANDSHAKES_MAX", 2)
    monkeypatch.setattr(budget, "HANDSHAKE_SECONDS_MAX", 3_600)
    context = await asyncio.to_thread(create_member_context, KEY)
    counters, (make, kept) = Counter[str](), SHAPES[shape]
    listener = stack.enter_context(socket.create_server((HOST, 0)))

    def connect(data: bytes) -> socket.socket:
        stack.enter_context(socket.create_connection(listener.getsockname())).sendall(data)
        stream = listener.accept()[0]
        stream.setblocking(False)
        return stream

    with closing(Handshakes(lambda _: context, Mock(), Mock(counters=counters), 8)) as handshakes:
        streams = []
        for source, data in [("quiet", make_hello())] + [("busy", make())] * FLOOD:
            streams.append(await asyncio.to_thread(connect, data))
            handshakes.accept(streams[-1], (source, 0))
        is_separate = kept <= budget.IRREGULAR_HANDSHAKES_MAX
        await until(lambda: sum(each.fileno() >= 0 for each in streams) == kept + is_separate)
        assert streams[0].fileno() >= 0
        assert counters.total() == len(streams) - kept - is_separate


async def test_largest_credentials_fit_in_a_handshake(tmp_path: Path) -> None:
    grants = [("write", b"visits"), *(("read", b"%03d" % number) for number in range(500))]
    site = await asyncio.to_thread(Site, tmp_path)
    credentials = Authority(KEY).issue_client("web", NEVER, Permissions.from_grants(grants))
    assert len(credentials) > URI_BYTES_MAX
    await asyncio.to_thread(site.pem.write_bytes, credentials)
    async with site.serve(), site.client() as client:
        await visit(client)


def read_peak_kibibytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0])


@pytest.mark.long
@pytest.mark.parametrize("descriptors", [128, 16_384])
def test_flood_leaves_memory_and_descriptors(
    descriptors: int, tmp_path: Path, stack: ExitStack
) -> None:
    """All shapes reach the TLS port, and idle connections the probe port."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
    site = Site(tmp_path)
    options = "--serve", site.address, "--key-file", site.key_file, "--probe=127.0.0.1:0"
    limited = "sh", "-c", f'ulimit -n {min(descriptors, hard)} && exec "$@"', "sh"
    command = *limited, *UNISONO, "member", "--json", "--data-dir", site.data_dir, *options
    with running(*command, stdout=subprocess.PIPE, text=True) as process:
        member = Member(process)
        pid, probe_port = process.pid, int(member.info["probe"].rpartition(":")[2])

        def write() -> int:
            with blocking.connect(f"tls://{site.address}", credentials=site.pem, timeout=60) as c:
                return c.open("visits", blocking.Counter).add()

        write()
        before, own = read_peak_kibibytes(pid), len([*Path(f"/proc/{pid}/fd").iterdir()])
        hello = make_hello()
        for data in [*(make() for make, _ in SHAPES.values()), hello] * 200:
            stream = socket.create_connection((HOST, site.port), 60, (HOST[:-1] + "2", 0))
            with suppress(ConnectionError):
                stack.enter_context(stream).sendall(data)
                if data is hello:
                    stream.recv(1)  # keeps the flood in step with the member
        for _ in range(300):
            stack.enter_context(socket.create_connection(("127.0.0.1", probe_port), 60))
        assert (write(), member.probe("/livez")[0]) == (2, 200)
        assert len([*Path(f"/proc/{pid}/fd").iterdir()]) - own <= descriptors // 4
        assert read_peak_kibibytes(pid) - before < 32 * 1024
