"""Splitting what a member sends into messages."""

import pytest

from unisono._base.errors import WireError
from unisono.store.wire import messages


def test_messages_survive_any_division_into_reads() -> None:
    sent = [messages.Reply(1, 2, b""), messages.Failed(2, bytes(300)), messages.Reply(3, 4, b"a")]
    data = b"".join(map(messages.encode_frame, sent))
    for size in range(1, len(data) + 1):
        received, taken = bytearray(), []
        for start in range(0, len(data), size):
            received += data[start : start + size]
            while (message := messages.take_from_member(received)) is not None:
                taken.append(message)
        assert (taken, received) == (sent, bytearray())


@pytest.mark.parametrize("length", [0, messages.REPLY_FRAME_BYTES_MAX])
def test_invalid_length_is_refused_before_the_body_arrives(length: int) -> None:
    with pytest.raises(WireError):
        messages.take_from_member(bytearray(length.to_bytes(messages.LENGTH_BYTES, "little")))
