"""Tests for the wire formats, against captures of fence_virt 4.12.1 and random input."""

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.cases import in_one_test
from unisono.fencing.wire import protocol as fv
from unisono.fencing.wire.cpg_messages import (
    HEADER_LAYOUT,
    OLD_ANNOUNCEMENT_LAYOUT,
    CpgRequest,
    VmAnnouncement,
    decode_message,
    encode_message,
)

VECTORS = Path(__file__).parents[2] / "vectors" / "fence-virt" / "exchanges.jsonl"
EXCHANGES = {e["name"]: e for e in map(json.loads, VECTORS.read_text().splitlines())}
KEYS = {"key32": b"unisono-throwaway-test-key-0032!", "keybad": b"x" * 4096}
ACTIONS = {
    "null": fv.NULL, "off": fv.OFF, "reboot": fv.REBOOT, "on": fv.ON, "status": fv.STATUS,
    "monitor": fv.DEVSTATUS, "list": fv.HOSTLIST,
}  # fmt: skip


def steps_of(exchange: dict[str, Any], *names: str) -> list[bytes]:
    """Return the bytes of the named steps, in order."""
    return [
        bytes.fromhex(data)
        for connection in exchange.get("steps", ())
        for step, _, data in connection
        if step in names
    ]


def asked_for(exchange: dict[str, Any]) -> tuple[int, str]:
    """Return the action and VM name from the captured arguments or standard input."""
    argv, stdin = exchange["argv"], exchange["stdin"]
    options = [word for word in argv[1:] if word != "-u"]
    words = dict(zip(options[::2], options[1::2], strict=True))
    if stdin:
        lines = dict(line.split("=", 1) for line in stdin.splitlines() if "=" in line)
        words = {"-o": lines["action"], "-n": lines.get("plug") or lines.get("port", "")}
    return ACTIONS[words["-o"]], words.get("-n", "")


@in_one_test("name", EXCHANGES)
def test_captured_requests_verify_and_round_trip(
    name: str,
) -> None:
    exchange = EXCHANGES[name]
    key = KEYS.get(exchange.get("key", ""), b"")
    for data in (
        *map(bytes.fromhex, exchange.get("datagrams", ())),
        *(step for step in steps_of(exchange, "request") if len(step) == fv.REQUEST_BYTES),
    ):
        request = fv.decode_request(data)
        assert (request.action, request.domain) == asked_for(exchange)
        assert not request.has_dirty_padding
        assert fv.is_signed(data, key, request.hash_type)
        assert not fv.is_signed(data, key, request.hash_type + 1)
        assert request.hash_type == 0 or not fv.is_signed(data, b"\n" + key, 0)
        assert fv.encode_request(request, key) == data


@in_one_test("name", EXCHANGES)
def test_challenge_responses_match_captures(name: str) -> None:
    exchange = EXCHANGES[name]
    for sequence in (1, 2):
        challenges = steps_of(exchange, f"challenge-{sequence}")
        answers = steps_of(exchange, f"response-{sequence}")
        for challenge, answer in zip(challenges, answers, strict=False):
            hash_type = fv.HASH_NAMES.index(exchange["auth"])
            ours = fv.answer_challenge(hash_type, KEYS[exchange["key"]], challenge)
            assert ours == answer


def test_vectors_are_complete() -> None:
    requests = sum(len(e.get("datagrams", ())) for e in EXCHANGES.values())
    answers = sum(len(steps_of(e, "response-1", "response-2")) for e in EXCHANGES.values())
    assert (len(EXCHANGES), requests, answers) == (66, 47, 91)


@in_one_test("name", [n for n, e in EXCHANGES.items() if steps_of(e, "host_state")])
def test_captured_vm_lists_match_client_output(name: str) -> None:
    *records, end = map(fv.decode_host, steps_of(EXCHANGES[name], "host_state"))
    assert end == ("", "", False)
    printed = [line.split() for line in EXCHANGES[name]["stdout"].splitlines()]
    if name == "mcast4-list-many":  # an uninitialised byte joins name and UUID
        assert printed[0][0].startswith(records[0][0])
        printed[0][0] = records[0][0]
    assert printed == [[host, uuid, "on" if on else "off"] for host, uuid, on in records]


@in_one_test("name", [n for n in EXCHANGES if n.startswith(("serial", "vmchannel"))])
def test_captured_serial_exchanges_round_trip(
    name: str,
) -> None:
    exchange = EXCHANGES[name]
    (data,) = steps_of(exchange, "request")
    request = fv.decode_serial_request(data)
    assert (request.action, request.domain) == asked_for(exchange)
    assert fv.encode_serial_request(request) == data
    for response in steps_of(exchange, "response"):
        assert fv.encode_serial_response(response[-1]) == response


@in_one_test(
    ("at", "what"),
    [(3, "flags"), (67, "after the name"), (95, "after the address"), (175, "after the digest")],
)
def test_nonzero_padding_is_detected(at: int, what: str) -> None:
    request = fv.Request(fv.STATUS, "vm", hash_type=2, address=bytes(4))
    data = bytearray(fv.encode_request(request, b"key"))
    data[at] |= 0x80
    assert fv.decode_request(bytes(data)).has_dirty_padding, what


def test_empty_key_or_modified_request_fails_verification() -> None:
    data = fv.encode_request(fv.Request(fv.STATUS, "vm", hash_type=3), b"key")
    assert fv.is_signed(data, b"key", 3)
    assert not fv.is_signed(fv.encode_request(fv.Request(fv.STATUS, hash_type=3), b""), b"", 3)
    for at in range(fv.REQUEST_BYTES):
        other = data[:at] + bytes((data[at] ^ 1,)) + data[at + 1 :]
        assert not fv.is_signed(other, b"key", 1), at


@given(st.binary(max_size=200) | st.binary(min_size=176, max_size=176))
def test_decoders_raise_only_value_error(data: bytes) -> None:
    for decode in (fv.decode_request, fv.decode_host, fv.decode_serial_request):
        try:
            decode(data)
        except ValueError as error:
            assert str(error)  # noqa: PT017  # success is valid too
    assert not fv.is_signed(data, b"key", 1)


@given(st.binary(min_size=172, max_size=172))
def test_request_with_valid_header_always_decodes(tail: bytes) -> None:
    request = fv.decode_request(b"\x04\x02\x10\x00" + tail)
    assert len(request.address) == 16


@in_one_test("name", ["x" * 64, "ü" * 32, "a\0b"])
def test_invalid_vm_name_is_rejected(name: str) -> None:
    for encode in (
        lambda: fv.encode_request(fv.Request(fv.OFF, name), b""),
        lambda: fv.encode_serial_request(fv.Request(fv.OFF, name)),
        lambda: fv.encode_host(name, "", 1),
    ):
        with pytest.raises(ValueError, match="63 bytes"):
            encode()


def test_vm_list_entry_round_trips_with_zero_padding() -> None:
    record = fv.encode_host("vm ü", "6695eb01-f6a4-8304-79aa-97f2502e193f", 3)
    assert fv.decode_host(record) == ("vm ü", "6695eb01-f6a4-8304-79aa-97f2502e193f", False)
    assert record.count(0) == fv.HOST_BYTES - 5 - 36 - 1
    assert fv.decode_host(fv.HOSTS_END) == ("", "", False)
    with pytest.raises(ValueError, match="terminates the list"):
        fv.encode_host("", "", 1)


# -- Messages between hosts ------------------------------------------------------------------------


GROUP_MESSAGES = [
    json.loads(line) for line in (VECTORS.parent / "cpg.jsonl").read_text().splitlines()
]


@in_one_test("vector", GROUP_MESSAGES)
def test_captured_cpg_messages_round_trip(vector: dict[str, Any]) -> None:
    data, known = bytes.fromhex(vector["hex"]), vector["decoded"]
    message = decode_message(data)
    if isinstance(message, VmAnnouncement):
        expected: object = VmAnnouncement(
            known["vm_name"], known["vm_uuid"], known["owner"], known["state"]
        )
        assert message.owner == vector["from"]
    else:
        words = ("seqno", "vm_name", "request", "req_seqno", "response", "target")
        expected = CpgRequest(*(known[word] for word in words))
        assert message.is_reply is (known["type_name"] == "reply")
    assert message == expected
    again = encode_message(message)
    assert decode_message(again) == message
    assert all(ours in (theirs, 0) for ours, theirs in zip(again, data, strict=True))


def test_old_cpg_announcement_decodes() -> None:
    body = OLD_ANNOUNCEMENT_LAYOUT.pack(b"vm", b"uuid", 3, 5)
    assert decode_message(HEADER_LAYOUT.pack(2, 0, 0xFFFF_FFFF) + body) == VmAnnouncement(
        "vm", "uuid", 3, 5
    )


@given(st.binary(max_size=200) | st.binary(min_size=156, max_size=156))
def test_cpg_decoder_raises_only_value_error(data: bytes) -> None:
    try:
        encode_message(decode_message(data))
    except ValueError as error:
        assert str(error)  # noqa: PT017  success is valid too


@given(st.integers(0, 3), st.integers(0, 1), st.binary(min_size=140, max_size=140))
def test_cpg_header_determines_message_type(kind: int, requester: int, body: bytes) -> None:
    data = HEADER_LAYOUT.pack(kind, 1, requester - 1 & 0xFFFF_FFFF) + body
    try:
        message = decode_message(data)
    except ValueError:
        assert kind == 3 or (kind == 1) is (requester == 0)
    else:
        assert isinstance(message, VmAnnouncement) is (kind == 2)
