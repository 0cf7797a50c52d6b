"""Tests of zero-copy buffers: which files are accepted, and how they are released."""

import os
import secrets
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.engine.wire.extra_codecs import encode_zc_alloc, encode_zc_execute, encode_zc_free
from unisono._base.errors import CsError, WireError
from unisono.engine.ipc.connection import DescriptorBudget, ZeroCopyBuffers
from unisono.engine.ipc.directory import SHARED_MEMORY
from unisono.engine.limits import ZERO_COPY_BUFFERS_MAX
from unisono.engine.wire.ipc import cpg
from unisono.engine.wire.ipc.qb import decode_status

UID = os.geteuid()
SIZE = 100 + cpg.ZC_MESSAGE_OFFSET + cpg.MCAST_HEADER_BYTES


@pytest.fixture
def file() -> Iterator[Path]:
    """Create a buffer file the way libcpg does."""
    path = Path(SHARED_MEMORY) / f"corosync_zerocopy-{secrets.token_hex(3)}"
    path.write_bytes(bytes(SIZE))
    yield path
    with suppress(FileNotFoundError):
        path.unlink()


def allocate(buffers: ZeroCopyBuffers, path: Path, size: int = SIZE) -> int:
    request = encode_zc_alloc(size, str(path).encode())
    return decode_status(memoryview(buffers.allocate(memoryview(request))))


def execute(buffers: ZeroCopyBuffers, token: int) -> bytes:
    whole = buffers.read(memoryview(encode_zc_execute(token)))
    return bytes(cpg.decode_zc_send(memoryview(whole))[1])


def test_allocated_buffer_is_unlinked_and_reread_for_each_send(file: Path) -> None:
    budget = DescriptorBudget()
    free, buffers = budget.free, ZeroCopyBuffers(UID, budget)
    with file.open("r+b") as client:
        assert allocate(buffers, file) == CsError.OK
        assert not file.exists()
        client.seek(cpg.ZC_TOKEN_OFFSET)
        token = int.from_bytes(client.read(8), "little")
        for text in (b"first", b"and the second"):
            client.seek(cpg.ZC_MESSAGE_OFFSET)
            client.write(cpg.encode_mcast(text))
            client.flush()
            assert execute(buffers, token) == text
        client.truncate(cpg.ZC_MESSAGE_OFFSET + cpg.MCAST_HEADER_BYTES + 3)
        with pytest.raises(WireError, match="got 3 bytes, expected 14"):
            execute(buffers, token)
    request = memoryview(encode_zc_free(token))
    assert decode_status(memoryview(buffers.free(request))) == CsError.OK
    assert decode_status(memoryview(buffers.free(request))) == CsError.NOT_EXIST
    with pytest.raises(WireError, match="unknown"):
        execute(buffers, token)
    assert budget.free == free


def test_buffers_are_limited_and_released_on_close(file: Path) -> None:
    budget = DescriptorBudget()
    free, buffers = budget.free, ZeroCopyBuffers(UID, budget)
    before = len(os.listdir("/proc/self/fd"))
    for _ in range(ZERO_COPY_BUFFERS_MAX):
        file.write_bytes(bytes(SIZE))
        assert allocate(buffers, file) == CsError.OK
    file.write_bytes(bytes(SIZE))
    assert allocate(buffers, file) == CsError.NO_RESOURCES
    assert not file.exists()
    buffers.close()
    assert (len(os.listdir("/proc/self/fd")), budget.free) == (before, free)


def test_foreign_files_are_left_untouched(file: Path, tmp_path: Path) -> None:
    assert allocate(ZeroCopyBuffers(UID + 1, DescriptorBudget()), file) == CsError.ACCESS
    assert file.exists()
    buffers = ZeroCopyBuffers(UID, DescriptorBudget())
    elsewhere = tmp_path / "corosync_zerocopy-abcdef"
    elsewhere.write_bytes(bytes(SIZE))
    assert allocate(buffers, elsewhere) == CsError.INVALID_PARAM
    assert allocate(buffers, Path(f"{SHARED_MEMORY}/other")) == CsError.INVALID_PARAM
    file.unlink()
    file.symlink_to(elsewhere)
    assert allocate(buffers, file) == CsError.INVALID_PARAM
    assert elsewhere.read_bytes() == bytes(SIZE)


def test_file_of_wrong_size_is_refused_and_removed(file: Path) -> None:
    """libcpg ignores the error and would otherwise leave the file behind."""
    assert (
        allocate(ZeroCopyBuffers(UID, DescriptorBudget()), file, SIZE + 1) == CsError.INVALID_PARAM
    )
    assert not file.exists()
