"""The blocking client of the admin socket."""

import socket
from pathlib import Path
from typing import Any, Final, TypeVar

from msgspec import DecodeError, msgpack

from unisono._base.errors import UnisonoError, WireError
from unisono._base.limits import MIB
from unisono.replicated._server.admin.socket_protocol import (
    LENGTH_BYTES,
    RESPONSE_BYTES_MAX,
    Request,
    Response,
    create_decoder,
    encode_frame,
    socket_address,
)

RESPONSE_MARGIN_SECONDS: Final = 5.0
"""How much longer than the request's own timeout the client waits for the response."""

T = TypeVar("T")


class NotRunning(UnisonoError):
    """No member is running in the given directory."""


class RequestFailed(UnisonoError):
    """A running member refused a request or did not respond to it."""


def send_request(data_dir: Path, request: Request, result_type: type[T]) -> T:
    """Send a request to the member that is running in `data_dir`, and return the result.

    Raises:
        NotRunning: If there is no such member, or `data_dir` is not a directory.
        RequestFailed: If the request failed. The message gives the reason.
    """
    seconds = request.timeout + RESPONSE_MARGIN_SECONDS
    peer = f"the member in {data_dir}"
    response_type: Any = Response[result_type]  # type: ignore[valid-type]  # chosen at run time
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as stream:
            stream.settimeout(seconds)
            _connect(stream, data_dir)
            stream.sendall(encode_frame(request))
            response: Response[T] = msgpack.decode(_receive(stream), type=response_type)
    except TimeoutError:
        raise RequestFailed(f"{peer} did not respond within {seconds:g} s") from None
    except ConnectionError:
        causes = "it has stopped, runs another version of Unisono or belongs to another user"
        raise RequestFailed(f"{peer} closed the connection: {causes}") from None
    except OSError as error:
        raise RequestFailed(f"cannot reach {peer}: {error.strerror}") from error
    except (WireError, DecodeError) as error:
        raise RequestFailed(f"{peer} sent an invalid response: {error}") from error
    if response.result is None:
        raise RequestFailed(response.error)
    return response.result


def _connect(stream: socket.socket, data_dir: Path) -> None:
    try:
        with socket_address(data_dir) as address:
            stream.connect(address)
    except (FileNotFoundError, NotADirectoryError, ConnectionRefusedError):
        raise NotRunning(f"no member is running in {data_dir}") from None


def _receive(stream: socket.socket) -> memoryview:
    decoder = create_decoder(RESPONSE_BYTES_MAX)
    while (frame := decoder.next()) is None:
        data = stream.recv(MIB)
        if not data:
            raise ConnectionResetError
        decoder.feed(data)
    return frame[LENGTH_BYTES:]
