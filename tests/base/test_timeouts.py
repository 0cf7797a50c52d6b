"""Tests that every API reports timeouts with a `TimeoutError`."""

from unisono import ClusterError, ClusterTimeout, CsError, ais
from unisono._base.errors import error_from_code
from unisono.ais.client.core import decode_response
from unisono.ais.wire.objects import Response


def test_timeout_is_both_cluster_error_and_timeout_error() -> None:
    error = error_from_code(CsError.TIMEOUT, "too slow")
    assert isinstance(error, ClusterError) and isinstance(error, TimeoutError)
    assert (error.code, error.definite, str(error)) == (CsError.TIMEOUT, False, "too slow")
    assert not isinstance(error_from_code(CsError.BUSY), TimeoutError)


def test_ais_timeout_refusal_is_cluster_timeout() -> None:
    error = decode_response(Response(CsError.TIMEOUT, b"no message", 3, b""))
    assert isinstance(error, ClusterTimeout) and isinstance(error, ais.Refusal)
    assert (error.code, error.part, str(error)) == (CsError.TIMEOUT, 3, "no message")
