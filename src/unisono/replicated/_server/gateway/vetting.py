"""The checks that a client's operation must pass before it enters the log."""

from typing import Final

from msgspec import DecodeError, msgpack
from msgspec.structs import replace

from unisono._base.errors import WireError
from unisono._os.wall_clock import wall_time
from unisono.replicated._client.remote.wire import NAME_BYTES_MAX
from unisono.replicated._server.gateway import limits
from unisono.replicated._state.builtin_types import BUILTIN_TYPES
from unisono.replicated._state.decoding_cost import check_client_batch
from unisono.replicated._state.operations import Batch, Open, Operation, decode_operation
from unisono.replicated._state.program import decode_program, describe_program

_BUILTIN_PROGRAMS: Final = {name: describe_program(cls) for name, cls in BUILTIN_TYPES.items()}


def vet(data: bytes) -> Operation:
    """Return a client's operation as it is to be logged. Raises WireError if it is not allowed."""
    try:
        operation = decode_operation(data)
    except (DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise WireError(f"malformed operation: {error}") from error
    if len(operation.name) > NAME_BYTES_MAX:
        raise WireError(f"name too long: {len(operation.name)} bytes (maximum {NAME_BYTES_MAX})")
    if type(operation) is Batch:
        check_client_batch(operation.runs)
        operation = replace(operation, time_ns=wall_time())  # a client's clock is not trusted
    elif type(operation) is Open:
        operation = _vet_open(operation)
    return operation


def _vet_open(operation: Open) -> Open:
    if (size := len(operation.program)) > limits.PROGRAM_BYTES_MAX:
        raise WireError(f"class too large: {size} bytes (maximum {limits.PROGRAM_BYTES_MAX})")
    program = decode_program(operation.program)
    if not operation.is_builtin:
        # Extra fields could be nested so deeply that only some of the members can skip them.
        return replace(operation, program=msgpack.encode(program))
    cls = BUILTIN_TYPES.get(program.name)
    if cls is None or cls._version != program.version:
        raise WireError("the client's built-in types differ: use the same release of Unisono")
    # Members execute their own class. A client of another release compares it with its own.
    return Open(operation.name, _BUILTIN_PROGRAMS[program.name], is_builtin=True, image=())
