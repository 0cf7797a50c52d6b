"""Tests that a node with a different authkey is reported and never joins the ring."""

import re
import resource
from collections.abc import Iterator
from contextlib import contextmanager

from tests.interop.engine.attacker import Recorder
from tests.interop.engine.rings import assert_load_ordered
from tests.rigs.namespaces.conf import AUTHKEY
from tests.rigs.namespaces.ring import UNISONO, MakeLab, RingLab
from tests.rigs.namespaces.secure import OTHER_AUTHKEY, install_key, secure
from unisono._base.crypto import derive

CLUSTER = "unison"
LOG_FORMAT = re.compile(r"Invalid digest from 10\.77\.0\.\d:5405 link=0 claims-node=\d ")
SLICE_BYTES = 8
"""Length of a key substring that counts as a leak."""


def digest_errors(lab: RingLab, n: int) -> list[str]:
    return [line for line in lab.log(n).read_text().splitlines() if "Invalid digest" in line]


def slices(secret: bytes) -> Iterator[bytes]:
    """Yield substrings of the secret in raw, hexadecimal and repr form."""
    for offset in range(0, len(secret) - SLICE_BYTES + 1, SLICE_BYTES):
        part = secret[offset : offset + SLICE_BYTES]
        yield from (part, part.hex().encode(), repr(part)[2:-1].encode())


@contextmanager
def cores_allowed() -> Iterator[None]:
    """Raise the core file limit for processes started within the block."""
    before = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (before[1], before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_CORE, before)


def test_authkey_mismatch_is_reported_without_leaking_keys(make_lab: MakeLab) -> None:
    ours, theirs = derive(AUTHKEY, CLUSTER), derive(OTHER_AUTHKEY, CLUSTER)
    with secure("uuu") as lab, Recorder(lab.network.switch.pid) as recorder, cores_allowed():
        install_key(lab, 3, OTHER_AUTHKEY)
        lab.start(1, 2, 3)
        lab.wait(
            "both sides log the mismatch", lambda: all(digest_errors(lab, n) for n in lab.nodes)
        )
        lab.wait_views([1, 2])
        lab.wait_views([3])
        assert_load_ordered(lab, [1, 2], messages=100)
        lab.read_events_for(2)
        fingerprints = dict.fromkeys((1, 2), (ours.fingerprint, theirs.fingerprint))
        fingerprints[3] = theirs.fingerprint, ours.fingerprint
        output = b""
        for n, (own, other) in fingerprints.items():
            lines = digest_errors(lab, n)
            assert len(lines) <= 2, lines
            for line in lines:
                assert f"reason=key-differs theirs={other} ours={own}" in line, line
                assert LOG_FORMAT.search(line), line
            result = lab.run(n, UNISONO, "status", "--seconds", "0")
            assert result.returncode != 0, result
            assert other in result.stdout + result.stderr, result
            json_result = lab.run(n, UNISONO, "status", "--seconds", "0", "--json")
            assert json_result.returncode == result.returncode
            output += lab.log(n).read_bytes()
            output += (
                f"{result.stdout}{result.stderr}{json_result.stdout}{json_result.stderr}".encode()
            )
        output += b"".join(datagram.data for datagram in recorder.take())
        secrets = (AUTHKEY, OTHER_AUTHKEY, *(part for k in (ours, theirs) for part in
                                             (k.psk, k.mac1, k.cookie)))  # fmt: skip
        assert not [part for secret in secrets for part in slices(secret) if part in output]
        for n in lab.nodes:
            assert all(3 not in e["members"] or n == 3 for e in lab.clients[n].all("ring"))
            assert lab.clients[3].ring == (3,)
            limits = lab.network.host(n).path(f"/proc/{lab.daemons[n].pid}/limits").read_text()
            assert re.search(r"Max core file size +0 ", limits), limits
