"""The execution of clients' writes to objects of application classes.

Their outcomes are replicated, so they do not depend on whether this member has the class.
"""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import blake2b
from itertools import chain, groupby, islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from msgspec import DecodeError, msgpack

from unisono._base.errors import QuotaExceeded, Unavailable, UsageError, WireError
from unisono.replicated._limits import CLIENT_COMMANDS_PER_BATCH_MAX
from unisono.replicated._log.protocol.log import Entry
from unisono.replicated._state.class_tickets import encode_ticket
from unisono.replicated._state.command_batch import Run, capture, join_runs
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
from unisono.replicated._state.outcomes import Failure
from unisono.replicated._state.plain_values import ATOMS, encode
from unisono.replicated._state.program import Program, compare_classes
from unisono.replicated._state.replicated_object import QUOTA_MESSAGE

if TYPE_CHECKING:
    from unisono.replicated._state.object_state import ObjectState
    from unisono.replicated._state.tables import Tables

SECRET_BYTES: Final = 16
MIRRORS_MAX: Final = 4_096
"""Maximum number of objects that one session mirrors."""
_CONTROL: Final = msgpack.Decoder(Open | Close | Vote | RequestImage | ImageChunk | Override)
_Call: TypeAlias = tuple[tuple[str, int | None], int, tuple[str, tuple[Any, ...]]]
"""The name and version of the caller's class; the position up to which the caller has its results,
plus that position's lineage; and the command with its arguments."""
_HEAD_FIELDS: Final = 4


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
    return compare_classes(state.program, Program(class_name, version, False, {}))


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
            raise Unavailable("the cluster has lost the object, and it has not been created again")
        case _:
            return _run_calls(catalog, session, request, [*chain(*map(_parse_run, runs))])


def _parse_run(run: Run) -> Iterator[_Call]:
    """Check the calls a column at a time, which is several times faster."""
    label, width, flat = run
    if label != "call" or width < _HEAD_FIELDS:
        raise WireError("malformed call")
    names, versions, collected, commands = (flat[n::width] for n in range(_HEAD_FIELDS))
    numbers = [each for each in versions if each is not None]
    types = {*map(type, names + commands)}, {*map(type, collected + numbers)}
    if types != ({str}, {int}) or max(map(abs, numbers), default=0) >= 2**64:
        raise WireError("malformed call")
    arguments = [tuple(flat[n + _HEAD_FIELDS : n + width]) for n in range(0, len(flat), width)]
    if not ATOMS.issuperset(map(type, flat)):
        arguments = [capture(each)[0] for each in arguments]
    releases = zip(names, versions, strict=True)
    return zip(releases, collected, zip(commands, arguments, strict=True), strict=True)


def _run_calls(
    catalog: Tables, session: LeaseRecord, request: Request, calls: list[_Call]
) -> list[Any]:
    """Append the calls to the history, and return a ticket or a `Failure` for each."""
    state, lineage = catalog.objects[request.name].state, catalog.token_base
    entry = _create_entry(catalog, session, session.client)
    collected = min(map(itemgetter(1), calls), default=0) - lineage
    received = collected if 0 < collected <= state.position else 0  # or it is of another lineage
    results: list[Any] = []
    for release, group in groupby(calls, itemgetter(0)):
        reason, commands = find_mismatch(state, *release), map(itemgetter(2), group)
        while step := [*islice(commands, CLIENT_COMMANDS_PER_BATCH_MAX)]:
            position = state.position + 1
            if not reason:
                inputs = request.time_ns, request.seed ^ len(results), encode(join_runs(step))
                catalog.execute(entry, Batch(request.name, release[1], position, received, *inputs))
            if state.position < position:
                error = UsageError(reason) if reason else QuotaExceeded(QUOTA_MESSAGE)
                results += [Failure(error)] * len(step)
            else:
                head = lineage, session.client, position
                results += [encode_ticket(*head, offset) for offset in range(len(step))]
    return results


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
    catalog.execute(_create_entry(catalog, session, holder), operation)
    if type(operation) is Close:
        session.opened.pop(name, None)
    elif type(operation) is Open:
        _check_opened(find_class_state(catalog, name), holder, operation)


def _check_opened(state: ObjectState | None, holder: bytes, operation: Open) -> None:
    if state is not None and state.holders.get(holder) == operation.program:
        return
    label = f"cannot open {operation.name.decode(errors='backslashreplace')!a}"
    if state and (reason := state.find_refusal(operation.program, is_builtin=False, client=holder)):
        raise UsageError(f"{label}: {reason}")
    raise QuotaExceeded(f"{label}: {QUOTA_MESSAGE}")


def _create_entry(catalog: Tables, session: LeaseRecord, client: bytes) -> Entry:
    return Entry(catalog.leases.index, b"", client, 0, session.process, b"")
