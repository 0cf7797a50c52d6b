"""The producer and consumer of a libqb shared-memory ring (libqb's lib/ringbuffer.c).

A ring consists of a header file (indices, semaphore and flow control) and a data file (chunks). The
peer is untrusted, so we never access the shared pages directly: data moves with pread and pwrite,
and shared words change through futex(2). We keep a private copy of our own index and validate the
peer's. The peer therefore cannot crash us by truncating or overwriting the files.
`engine/ipc/DESIGN.md` has the full argument.

`SharedWords` makes those system calls. Only a client, which trusts its server, waits on the
`Semaphore` in the shared pages.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import time
from collections.abc import Callable, Iterable, Sequence
from errno import EAGAIN, EINTR, ETIMEDOUT
from itertools import starmap
from typing import Final, TypeAlias

from unisono._base.errors import WireError
from unisono._base.ids import Buffer
from unisono._os.portable import check_origin
from unisono.engine.wire.ipc.qb import (
    CHUNK_COMMITTED,
    CHUNK_HEADER,
    FLOW_OFFSET,
    READ_OFFSET,
    REFERENCE_COUNT_OFFSET,
    RING_HEADER,
    RING_HEADER_BYTES,
    SEMAPHORE_BYTES,
    SEMAPHORE_OFFSET,
    WORD,
    WRITE_OFFSET,
    ring_data_bytes,
)

WINDOW_BYTES: Final = 64 * 1024
"""Maximum number of bytes per read, unless a single chunk is larger."""
JOIN_BYTES_MAX: Final = 64 * 1024
"""Up to this size, joining the buffers was measured to be cheaper than pwritev."""
IOVEC_COUNT_MAX: Final = 1_000
"""Maximum number of buffers per pwritev call. IOV_MAX is 1024."""
INDEX_ATTEMPTS_MAX: Final = 8
ADD_MAX: Final = 2_047
"""Largest operand of one FUTEX_WAKE_OP (12 bits, signed)."""
_PAGE_BYTES: Final = os.sysconf("SC_PAGESIZE")
Message: TypeAlias = tuple[int, Sequence[Buffer]]
"""A message to write: its total length in bytes and its buffers."""


class RingBroken(WireError):
    """The peer has corrupted, truncated or misused the ring, and must be disconnected."""


class Ring:
    """The two files of a ring. Close it exactly once, and do not use it afterwards."""

    __slots__ = ("data_fd", "header_fd", "message_bytes_max", "word_size", "words")

    def __init__(self, header_fd: int, data_fd: int, message_bytes_max: int) -> None:
        """Take ownership of both descriptors. If mapping fails, close them and raise OSError."""
        self.header_fd = header_fd
        self.data_fd = data_fd
        self.message_bytes_max = message_bytes_max
        self.word_size = ring_data_bytes(message_bytes_max, _PAGE_BYTES) // 4
        try:
            self.words = SharedWords(header_fd, RING_HEADER_BYTES)
        except OSError:
            os.close(header_fd)
            os.close(data_fd)
            raise

    def set_flow_control(self, level: int) -> None:
        """Set the flow-control level (0 to 2) that the client checks before it sends."""
        self._store(FLOW_OFFSET, level)

    def set_reference_count(self, count: int) -> None:
        """Store libqb's reference count (0 on teardown, 2 while a client is connected)."""
        self._store(REFERENCE_COUNT_OFFSET, count)

    def load(self, offset: int) -> int:
        """Read a header word non-atomically. Use it only for hints or single-byte changes."""
        raw = os.pread(self.header_fd, 4, offset)
        if len(raw) != 4:
            raise RingBroken("ring header file is truncated")
        return int.from_bytes(raw, "little")

    def _store(self, offset: int, value: int) -> None:
        try:
            os.pwrite(self.header_fd, WORD.pack(value), offset)
        except OSError as error:
            check_origin(error)
            raise RingBroken(f"cannot write to the ring header file: {error}") from error

    def close(self) -> None:
        """Unmap the header and close both files."""
        self.words.close()
        os.close(self.header_fd)
        os.close(self.data_fd)


def create_ring(
    directory_fd: int, base: str, message_bytes_max: int, owner: tuple[int, int] | None
) -> Ring:
    """Create a ring's files, `<base>-header` and `<base>-data`, and reserve their memory.

    Args:
        directory_fd: The directory in which to create the files, with mode 0600.
        base: The absolute path prefix, which is recorded in the header. Its last component names
            the files.
        message_bytes_max: The size of the largest message.
        owner: The (uid, gid) to own the files, or None for this process's.

    Raises:
        OSError: If any step fails. The files may be left behind.
    """
    name = base.rpartition("/")[2]
    size = ring_data_bytes(message_bytes_max, _PAGE_BYTES)
    header = RING_HEADER.pack(
        0,
        0,
        size // 4,
        f"{base}-header".encode(),
        f"{base}-data".encode(),
        1,
        initial_semaphore(),
        0,
    )
    data_fd = create_file(directory_fd, f"{name}-data", size, owner)
    try:
        header_fd = create_file(directory_fd, f"{name}-header", RING_HEADER_BYTES, owner)
        os.pwrite(header_fd, header, 0)
    except OSError:
        os.close(data_fd)
        raise
    return Ring(header_fd, data_fd, message_bytes_max)


def create_file(directory_fd: int, name: str, size: int, owner: tuple[int, int] | None) -> int:
    """Create a zero-filled file of `size` bytes, owned by `owner`, and return its descriptor."""
    flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
    fd = os.open(name, flags, 0o600, dir_fd=directory_fd)
    try:
        os.posix_fallocate(fd, 0, size)
        if owner is not None:
            os.fchown(fd, *owner)
    except OSError:
        os.close(fd)
        raise
    return fd


def open_ring(base: str, message_bytes_max: int) -> Ring:
    """Open a ring that a server has created. Raise OSError, or RingBroken if it is malformed."""
    header_fd = os.open(f"{base}-header", os.O_RDWR | os.O_CLOEXEC)
    try:
        raw = os.pread(header_fd, RING_HEADER.size, 0)
        if len(raw) < RING_HEADER.size:
            raise RingBroken(
                f"{base}-header is truncated: {len(raw)} bytes, expected at least "
                f"{RING_HEADER.size}"
            )
        fields = RING_HEADER.unpack(raw)
        data_path = fields[4].partition(b"\0")[0]
        data_fd = os.open(data_path, os.O_RDWR | os.O_CLOEXEC)
    except BaseException:
        os.close(header_fd)
        raise
    ring = Ring(header_fd, data_fd, message_bytes_max)
    if fields[2] != ring.word_size or os.fstat(data_fd).st_size != ring.word_size * 4:
        ring.close()
        raise RingBroken(
            f"ring {base} has the wrong size: {fields[2]} words, expected {ring.word_size}"
        )
    return ring


class Consumer:
    """The reading end of a ring. A ring has exactly one."""

    __slots__ = ("_chunk_bytes", "_read", "_ring")

    def __init__(self, ring: Ring) -> None:
        self._ring = ring
        self._read = 0
        self._chunk_bytes = 0
        """The mean size of the last chunks, from which the size of the next read is estimated."""

    @property
    def committed(self) -> int:
        """The number of unread chunks, according to the producer."""
        return self._ring.load(SEMAPHORE_OFFSET)

    def take(self, count: int, *, counted: bool = True) -> list[memoryview]:
        """Remove between one and `count` chunks and return private copies of them.

        The caller must know that `count` chunks are committed, from the notification byte sent for
        each. Pass `counted=False` if the caller has already decremented the semaphore. Raise
        RingBroken if a chunk is invalid.
        """
        chunks, length = self._find(count)
        if counted and not self._ring.words.add(SEMAPHORE_OFFSET, -len(chunks)):
            raise RingBroken("ring header file is truncated")
        self._chunk_bytes = length // len(chunks)
        self._advance(length // 4)
        return chunks

    def _find(self, count: int) -> tuple[list[memoryview], int]:
        """Return between one and `count` chunks, and the number of ring bytes that they occupy."""
        window = self._window(min(_PAGE_BYTES + count * self._chunk_bytes, WINDOW_BYTES))
        found = self._parse(window, count)
        if not found[0]:
            found = self._parse(self._window(CHUNK_HEADER.size + self._chunk_length(window)), 1)
            if not found[0]:
                raise RingBroken("ring data file is truncated")
        return found

    def _parse(self, window: bytes, count: int) -> tuple[list[memoryview], int]:
        """Return up to `count` complete chunks from `window`, and the offset of the next chunk."""
        chunks: list[memoryview] = []
        view, size, offset = memoryview(window), len(window), 0
        longest = self._ring.message_bytes_max
        while count and (start := offset + 8) <= size:
            length, magic = CHUNK_HEADER.unpack_from(window, offset)
            if magic != CHUNK_COMMITTED or length > longest:
                raise RingBroken(
                    f"invalid chunk with length {length} and magic {magic:#x}: expected at "
                    f"most {longest} bytes and magic {CHUNK_COMMITTED:#x}"
                )
            if (end := start + length) > size:
                break
            chunks.append(view[start:end])
            offset = end + 3 & ~3
            count -= 1
        return chunks, offset

    def _chunk_length(self, window: bytes) -> int:
        if len(window) < CHUNK_HEADER.size:
            raise RingBroken("ring data file is truncated")
        return int(CHUNK_HEADER.unpack_from(window)[0])

    def _window(self, length: int) -> bytes:
        """Read `length` bytes from the read index, wrapping around at the end of the file."""
        ring = self._ring
        offset, size = self._read * 4, ring.word_size * 4
        if offset + length <= size:
            return os.pread(ring.data_fd, length, offset)
        head = os.pread(ring.data_fd, size - offset, offset)
        if len(head) != size - offset:
            raise RingBroken("ring data file is truncated")
        return head + os.pread(ring.data_fd, length - len(head), 0)

    def _advance(self, steps: int) -> None:
        """Advance the shared read index by `steps` words.

        The producer may read the index at any time, so every intermediate value must lie between
        the old and the new position.
        """
        ring, new = self._ring, self._read + steps
        if new >= ring.word_size:
            steps = new = new - ring.word_size
            if not ring.words.clear(READ_OFFSET):
                raise RingBroken("ring header file is truncated")
        if not ring.words.add(READ_OFFSET, steps):
            raise RingBroken("ring header file is truncated")
        self._read = new


class Producer:
    """The writing end of a ring. A ring has exactly one."""

    __slots__ = ("_free", "_ring", "_write")

    def __init__(self, ring: Ring) -> None:
        self._ring = ring
        self._write = 0
        self._free = ring.word_size - 1

    def put(self, messages: Iterable[Message]) -> int:
        """Append as many messages as fit and return their number.

        They become visible to the consumer together. Raise RingBroken if the ring is corrupt.
        """
        buffers: list[Buffer] = []
        count = words = 0
        refreshed = False
        for length, message in messages:
            need = (length + 11) // 4
            if words + need >= self._free:
                if not refreshed:
                    refreshed = True
                    self._refresh()
                if words + need >= self._free:
                    break
            buffers.append(CHUNK_HEADER.pack(length, CHUNK_COMMITTED))
            buffers.extend(message)
            if length & 3:
                buffers.append(bytes(-length & 3))
            words += need
            count += 1
        if count:
            self._write_buffers(buffers, words * 4)
            self._commit(words, count)
        return count

    def _write_buffers(self, buffers: list[Buffer], length: int) -> None:
        ring = self._ring
        offset, size = self._write * 4, ring.word_size * 4
        try:
            if offset + length > size:
                whole = b"".join(buffers)
                written = os.pwrite(ring.data_fd, whole[: size - offset], offset)
                written += os.pwrite(ring.data_fd, whole[size - offset :], 0)
            elif length <= JOIN_BYTES_MAX:
                written = os.pwrite(ring.data_fd, b"".join(buffers), offset)
            else:
                written = 0
                for start in range(0, len(buffers), IOVEC_COUNT_MAX):
                    batch = buffers[start : start + IOVEC_COUNT_MAX]
                    written += os.pwritev(ring.data_fd, batch, offset + written)
        except OSError as error:
            check_origin(error)
            raise RingBroken(f"cannot write to the ring data file: {error}") from error
        if written != length:
            raise RingBroken(f"short write to the ring data file: {written} of {length} bytes")

    def _commit(self, words: int, count: int) -> None:
        ring = self._ring
        self._write = (self._write + words) % ring.word_size
        self._free -= words
        self._publish()
        if not ring.words.add(SEMAPHORE_OFFSET, count, count):
            raise RingBroken("ring header file is truncated")

    def _publish(self) -> None:
        """Publish the write index. A torn write is harmless, as readers rely on the semaphore."""
        try:
            os.pwrite(self._ring.header_fd, WORD.pack(self._write), WRITE_OFFSET)
        except OSError as error:
            check_origin(error)

    def _refresh(self) -> None:
        """Recompute the free space from the consumer's read index, which may only move forward."""
        ring = self._ring
        for _ in range(INDEX_ATTEMPTS_MAX):
            read = ring.load(READ_OFFSET)
            if ring.words.equals(READ_OFFSET, read):
                break
        else:
            return
        if read >= ring.word_size:
            raise RingBroken(
                f"read index {read} is out of range: the ring has {ring.word_size} words"
            )
        free = (read - self._write - 1) % ring.word_size
        if free < self._free:
            raise RingBroken(f"read index moved backwards to {read}")
        self._free = free


# -- Access to the shared pages --------------------------------------------------------------------

_FUTEX_NUMBERS: Final = {
    "x86_64": 202,
    "aarch64": 98,
    "riscv64": 98,
    "ppc64le": 221,
    "loongarch64": 98,
}
"""The futex system call number on each supported architecture."""
_HAS_FUTEX: Final = os.uname().machine in _FUTEX_NUMBERS
# Converting the constant arguments to ctypes objects in advance halves the cost of a call.
_FUTEX: Final = ctypes.c_long(_FUTEX_NUMBERS.get(os.uname().machine, 0))
_CMP_REQUEUE: Final = ctypes.c_long(4)
_WAKE_OP: Final = ctypes.c_long(5)
_NONE: Final = ctypes.c_long(0)
_OP_SET: Final = 0 << 28
_OP_ADD: Final = 1 << 28
_libc: Final = ctypes.CDLL(None, use_errno=True)
_raw_syscall: Final = ctypes.PyDLL(None).syscall
_raw_syscall.restype = ctypes.c_long
_syscall: Final[Callable[..., int]] = _raw_syscall
"""These calls never block, so PyDLL avoids the cost of releasing the GIL."""
# `argtypes` would slow every call. Without it, a plain integer is passed as 32 bits.
_mmap = _libc.mmap
_mmap.restype = ctypes.c_void_p
_mmap.argtypes = [
    ctypes.c_void_p,
    ctypes.c_size_t,
    ctypes.c_int,
    ctypes.c_int,
    ctypes.c_int,
    ctypes.c_long,
]
_munmap = _libc.munmap
_munmap.restype = ctypes.c_int
_munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
_MAP_FAILED: Final = ctypes.c_void_p(-1).value


class SharedWords:
    """A shared file mapping with atomic operations on 32-bit words that cannot raise SIGBUS.

    The operations use FUTEX_WAKE_OP and FUTEX_CMP_REQUEUE (see futex(2)), so only the kernel
    touches the mapping. If the peer truncates the file, the system call fails instead of killing
    this process. The methods then return False.
    """

    __slots__ = ("_bytes", "_words", "address")

    def __init__(self, fd: int, length: int) -> None:
        """Map the first `length` bytes of `fd`. Raise OSError if that fails or is unsupported."""
        if not _HAS_FUTEX:
            raise OSError(
                38,
                f"unsupported architecture {os.uname().machine}: the futex system call number "
                "is unknown",
            )
        protection = mmap.PROT_READ | mmap.PROT_WRITE
        address = _mmap(None, length, protection, mmap.MAP_SHARED, fd, 0)
        if address is None or address == _MAP_FAILED:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))
        self.address: int = address
        self._bytes = length
        self._words: dict[int, ctypes.c_long] = {}

    def add(self, offset: int, amount: int, wake: int = 0) -> bool:
        """Add `amount`, at least -2048, to a word, then wake up to `wake` waiters.

        Up to `ADD_MAX` is added atomically, and more in steps of that size.
        """
        while amount > ADD_MAX:
            if not self.add(offset, ADD_MAX):
                return False
            amount -= ADD_MAX
        word = self._words.get(offset) or self._word(offset)
        operation = _OP_ADD | (amount & 0xFFF) << 12
        return _syscall(_FUTEX, word, _WAKE_OP, wake, _NONE, word, operation) >= 0

    def add_once(self, offset: int, amount: int, results: list[int]) -> None:
        """Add `amount`, wake that many waiters, and append the result (negative on failure).

        The system call and the append happen in one C call, so an exception from a signal handler
        cannot separate them.
        """
        word = self._word(offset)
        operation = _OP_ADD | (amount & 0xFFF) << 12
        arguments = (_FUTEX, word, _WAKE_OP, max(amount, 0), _NONE, word, operation)
        results.extend(starmap(_syscall, (arguments,)))

    def clear(self, offset: int) -> bool:
        """Atomically set a word to 0."""
        word = self._word(offset)
        return _syscall(_FUTEX, word, _WAKE_OP, _NONE, _NONE, word, _OP_SET) >= 0

    def equals(self, offset: int, value: int) -> bool:
        """Atomically test whether a word equals `value`, without waking any waiter."""
        word = self._word(offset)
        return _syscall(_FUTEX, word, _CMP_REQUEUE, _NONE, _NONE, word, value) >= 0

    def _word(self, offset: int) -> ctypes.c_long:
        """Return the address of a word as a cached ctypes object."""
        word = self._words.get(offset)
        if word is None:
            word = self._words[offset] = ctypes.c_long(self.address + offset)
        return word

    def close(self) -> None:
        """Unmap the file. This is idempotent; no other method may be called afterwards."""
        if self.address:
            _munmap(self.address, self._bytes)
            self.address = 0


class Semaphore:
    """A process-shared POSIX semaphore at `address`, in a mapping that must outlive this object.

    It accesses the memory directly, so use it only if the owner of the memory is trusted. A server
    uses `SharedWords` on its clients' memory instead. See libqb's lib/ringbuffer_helper.c.
    """

    __slots__ = ("_address",)

    def __init__(self, address: int) -> None:
        self._address = ctypes.c_void_p(address)

    def try_wait(self) -> bool:
        """Decrement the semaphore without blocking. Return False if it is zero."""
        while _libc.sem_trywait(self._address) != 0:
            if ctypes.get_errno() == EAGAIN:
                return False
            if ctypes.get_errno() != EINTR:
                _raise_errno()
        return True

    def timed_wait(self, seconds: float) -> bool:
        """Wait up to `seconds` to decrement the semaphore. Return False on timeout or EINTR."""
        end_ns = time.time_ns() + int(seconds * 1e9)
        limit = _Timespec(*divmod(end_ns, 1_000_000_000))
        if _libc.sem_timedwait(self._address, ctypes.byref(limit)) == 0:
            return True
        if ctypes.get_errno() not in (ETIMEDOUT, EINTR):
            _raise_errno()
        return False

    @property
    def value(self) -> int:
        """The current value of the semaphore."""
        value = ctypes.c_int()
        if _libc.sem_getvalue(self._address, ctypes.byref(value)) != 0:
            _raise_errno()
        return value.value


class _Timespec(ctypes.Structure):
    _fields_ = (("seconds", ctypes.c_long), ("nanoseconds", ctypes.c_long))


def initial_semaphore() -> bytes:
    """Return the C library's in-memory representation of a process-shared semaphore of value 0."""
    memory = ctypes.create_string_buffer(SEMAPHORE_BYTES)
    if _libc.sem_init(memory, 1, 0) != 0:
        _raise_errno()
    return memory.raw


def _raise_errno() -> None:
    code = ctypes.get_errno()
    raise OSError(code, os.strerror(code))
