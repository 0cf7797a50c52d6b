"""Equal-sized datagrams in one contiguous buffer, for UDP segmentation offload.

See UDP_SEGMENT and UDP_GRO in udp(7).
"""

from collections.abc import Iterator, Sequence
from typing import Final, overload

from unisono._base.errors import UsageError


class DatagramBatch(Sequence[bytes]):
    """A non-empty sequence of datagrams stored back to back in `data`.

    Every datagram is `step` bytes long, except that the last may be shorter. Code that supports
    offload uses `data` and `step` directly, which avoids copying.
    """

    __slots__ = ("data", "step")

    def __init__(self, data: bytes, step: int) -> None:
        if step <= 0 or not data:
            raise UsageError(
                f"invalid datagram batch: size ({len(data)}) and step ({step}) must both be "
                "positive"
            )
        self.data: Final = data
        self.step: Final = step

    def __len__(self) -> int:
        return (len(self.data) + self.step - 1) // self.step

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.cut())

    @overload
    def __getitem__(self, index: int) -> bytes: ...

    @overload
    def __getitem__(self, index: slice) -> list[bytes]: ...

    def __getitem__(self, index: int | slice) -> bytes | list[bytes]:
        if isinstance(index, slice):
            return self.cut()[index]
        start = range(0, len(self.data), self.step)[index]
        return self.data[start : start + self.step]

    def cut(self) -> list[bytes]:
        """Return the individual datagrams as a list."""
        data, step = self.data, self.step
        return [data[start : start + step] for start in range(0, len(data), step)]
