"""The execution of clients' writes to objects of application classes.

Their outcomes are replicated, so they do not depend on whether this member has the class.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

from msgspec import DecodeError, Raw, msgpack

from unisono._base.errors import CommitUnknown, QuotaExceeded, Unavailable, UsageError, WireError
from unisono.replicated._log.protocol.log import Entry
from unisono.replicated._state.class_tickets import encode_ticket
from unisono.replicated._state.command_batch import Run
from unisono.replicated._state.leases import CLIENT_ID_BYTES, LeaseRecord
from unisono.replicated._state.operations import (
    Batch,
    Close,
    ImageChunk,
    Open,
    Operation,
    Override,
    Request,
    RequestImage,
    Vote,
)
from unisono.replicated._state.plain_values import encode
from unisono.replicated._state.program import Program, compare_classes
from unisono.replicated._state.replicated_object import QUOTA_MESSAGE

if TYPE_CHECKING:
    from unisono.replicated._state.object_state import ObjectState
    from unisono.replicated._state.tables import Tables

SECRET_BYTES: Final = 16
MIRRORS_MAX: Final = 4_096
"""Maximum number of objects that one session mirrors."""
_MISSING: Final = "the object has been deleted or lost, and has not been created again"
_CONTROL: Final = msgpack.Decoder(Open | Close | Vote | RequestImage | ImageChunk | Override)
_RAW_RUNS: Final = msgpack.Decoder(list[tuple[str, int, Raw]])


def derive_holder(secret: bytes) -> bytes:
    """Return a mirror's ID, which outlasts its sessions. Others see it, but cannot act under it."""
    return blake2b(secret, digest_size=CLIENT_ID_BYTES, person=b"unisono mirror").digest()


def decode_control(data: bytes) -> Operation:
    """Decode an operation that a mirror may send. Raises WireError."""
    try:
        operation: Operation = _CONTROL.decode(data)
    except (DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise WireError(f"malformed operation: {error}") from error
    return operation


def find_class_state(catalog: Tables, name: bytes) -> ObjectState | None:
    """Return an object's row, if it exists. Raises UsageError if it has a built-in type."""
    if not name:
        raise UsageError("the name of an object must not be empty")
    target = catalog.objects.get(name)
    if target is not None and target.history is None:
        kind = target.state.program.name
        raise UsageError(f"this name is used for the built-in {kind}: choose another name")
    return None if target is None else target.state


def read_mark(catalog: Tables, name: bytes) -> list[int]:
    """Return the lineage and the number of changes, by which a mirror tells that it is current."""
    state = find_class_state(catalog, name)
    return [catalog.token_base, 0 if state is None else state.changes]


def find_mismatch(state: ObjectState, class_name: str, version: int | None) -> str:
    """Return why a caller's class does not fit an object, or an empty string if it does."""
    return compare_classes(state.program, Program(class_name, version, {}))


def run_class_request(
    catalog: Tables, session: LeaseRecord, request: Request, runs: list[Run]
) -> list[Any]:
    """Execute either one operation of a mirror, or calls. Raises UnisonoError to refuse all."""
    state = find_class_state(catalog, request.name)
    match runs:
        case [["control", 2, [bytes(secret), bytes(data)]]]:
            operation = decode_control(data)
            if operation.name != request.name or (type(operation) is Open and operation.is_builtin):
                raise WireError("the operation is for another object")
            _control(catalog, session, derive_holder(secret), operation)
            return [read_mark(catalog, request.name)]
        case _ if state is None:
            raise Unavailable(_MISSING)
        case _:
            return _run_calls(catalog, session, request, runs)


def split_label(label: str) -> tuple[str, str]:
    """Return the class and the command that a run of calls names."""
    class_name, _, command = label.rpartition(".")
    return class_name, command


def _strip_class(state: ObjectState, request: Request) -> bytes:
    """Return the runs as a batch has them. Raises UsageError unless they fit the object."""
    try:
        runs = [(*split_label(run[0]), *run[1:]) for run in _RAW_RUNS.decode(request.runs)]
    except DecodeError as error:
        raise WireError(f"malformed calls: {error}") from error
    for class_name in dict.fromkeys([run[0] for run in runs]):
        if not class_name:
            raise WireError("malformed call")
        if reason := find_mismatch(state, class_name, request.version):
            raise UsageError(reason)
    return encode([run[1:] for run in runs])


def _run_calls(
    catalog: Tables, session: LeaseRecord, request: Request, runs: list[Run]
) -> list[bytes]:
    """Append the calls to the history. Return their tickets, or for a proxy only the last."""
    state = catalog.objects[request.name].state
    count = sum([len(arguments) // (width or 1) for _, width, arguments in runs])
    if not count:
        raise WireError("malformed batch")
    head = request.name, request.version, request.number, request.received
    batch = Batch(*head, request.time_ns, request.seed, _strip_class(state, request))
    position = state.position + 1
    if request.kind == "hosted" and len(catalog.participants) > 1:
        catalog.objects[request.name].awaited = position  # all hosts vote at once, in one commit
    catalog.execute(_create_entry(catalog, session, session.client), batch)
    if state.position < position:
        raise QuotaExceeded(QUOTA_MESSAGE)
    place = catalog.token_base, session.client, position, request.number
    first = count - 1 if request.kind == "hosted" else 0
    return [encode_ticket(*place, offset) for offset in range(first, count)]


def find_results(catalog: Tables, request: Request) -> list[Any] | None:
    """Return a request's results if this member has them. The list is empty if all are None."""
    target, session = catalog.objects.get(request.name), catalog.leases.find(request.lease)
    if target is None or target.machine is None or session is None:
        return None
    try:
        return target.machine.results.get(session.client, request.number) or []
    except CommitUnknown:
        return None


def _control(catalog: Tables, session: LeaseRecord, holder: bytes, operation: Operation) -> None:
    name = operation.name
    if type(operation) is Override and catalog.is_full:
        raise QuotaExceeded(QUOTA_MESSAGE)
    if name not in session.opened and len(session.opened) >= MIRRORS_MAX:
        raise UsageError(f"too many mirrors (maximum {MIRRORS_MAX})")
    if (previous := session.opened.get(name, holder)) != holder:
        catalog.close_object(name, previous)
    if name in catalog.objects or (type(operation) is Open and not catalog.is_full):
        session.opened[name] = holder
        catalog.leases.observer.on_attached(session)
    catalog.execute(_create_entry(catalog, session, holder), operation)
    if type(operation) is Close:
        session.opened.pop(name, None)
    elif type(operation) is Open:
        _check_opened(find_class_state(catalog, name), holder, operation)


def _check_opened(state: ObjectState | None, holder: bytes, operation: Open) -> None:
    if state is not None and state.holders.get(holder) == operation.program:
        return
    if state is None and not operation.image:
        raise Unavailable(_MISSING)
    label = f"cannot open {operation.name.decode(errors='backslashreplace')!a}"
    if state and (reason := state.find_refusal(operation.program, is_builtin=False, client=holder)):
        raise UsageError(f"{label}: {reason}")
    raise QuotaExceeded(f"{label}: {QUOTA_MESSAGE}")


def _create_entry(catalog: Tables, session: LeaseRecord, client: bytes) -> Entry:
    return Entry(catalog.leases.index, b"", client, 0, session.process, b"")
