"""CPG fragments: what was too long for one message of CPG is whole again.

Interface:   `Assembler.add` with each fragment, as it came over the ring or from the daemon.
Corosync:    corosync lib/cpg.c (cpg_dispatch, assembly_list).
Invariants:  bounded memory: one message for each sender, no longer than it says.
"""

from typing import Final, TypeAlias

from unisono._base.errors import WireError
from unisono._base.ring_interface import Buffer
from unisono._base.wire.ipc.cpg import Fragment

Sender: TypeAlias = tuple[int, int]
"""Node id and pid."""
_FIRST: Final = int(Fragment.FIRST)
_LAST: Final = int(Fragment.LAST)


class Assembler:
    """The unfinished messages of one group, by sender."""

    __slots__ = ("_bytes_max", "_senders_max", "_unfinished")

    def __init__(self, *, bytes_max: int, senders_max: int) -> None:
        self._bytes_max = bytes_max
        self._senders_max = senders_max
        self._unfinished: dict[Sender, bytearray] = {}

    def add(
        self, sender: Sender, fragment: int, message_bytes: int, payload: Buffer
    ) -> bytearray | None:
        """The whole message, if this was its last fragment.

        WireError: the message does not add up, or its beginning was never seen; it is dropped.
        """
        whole = self._unfinished.pop(sender, None)
        if fragment == _FIRST:
            if len(self._unfinished) >= self._senders_max:
                raise WireError("too many messages in fragments at once")
            whole = bytearray()
        if whole is None:
            raise WireError("a fragment without a beginning")
        whole += payload
        length, is_last = len(whole), fragment == _LAST
        least = message_bytes if is_last else 0
        if not least <= length <= message_bytes <= self._bytes_max:
            raise WireError(f"fragments of {length} bytes, message of {message_bytes}")
        if is_last:
            return whole
        self._unfinished[sender] = whole
        return None

    def forget(self, sender: Sender) -> None:
        """It left; what it began will not end."""
        self._unfinished.pop(sender, None)
