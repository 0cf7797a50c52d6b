"""The AIS services by the names of the standard, for programs that are ported.

    error, ckpt, version = sa.saCkptInitialize({}, sa.VERSION)
    error, handle = sa.saCkptCheckpointOpen(ckpt, "name", attributes, flags, timeout)

Interface:   each function takes the standard's input parameters in its order, and returns the code,
             followed by the output parameters if there are any (None after an error). Times are
             nanoseconds. `saCkptInitialize` and the like take callbacks by their names.
Invariants:  the functions are made from `tables`; those that need more stand in `calls` and
             `timers`.
See:         new programs use `unisono.ais`.
"""

from collections.abc import Callable
from inspect import signature
from typing import Any, Final

from unisono._base.errors import CsError
from unisono.ais._client.values import Name, encoded
from unisono.ais._wire.msg import Send
from unisono.ais.sa import calls, limits, timers
from unisono.ais.sa.constants import CONSTANTS
from unisono.ais.sa.service import VERSION, Function, call, call_async
from unisono.ais.sa.tables import FUNCTIONS

__all__ = ["VERSION", "SaAisErrorT", "message", "usage"]
SaAisErrorT = CsError
"""Equal numbers."""
assert limits.LIMITS  # it has added its functions to the others
_CALLS: Final = {**calls.CALLS, **timers.CALLS}


def message(
    data: bytes,
    *,
    type: int = 0,  # noqa: A002  the field's name
    version: int = 0,
    sender_name: Name = b"",
    priority: int = 3,
) -> Send:
    """What the standard calls SaMsgMessageT, to be sent or to reply with."""
    return Send(b"", data, priority, type, version, encoded(sender_name))


def __getattr__(name: str) -> Any:
    """A function or constant of the standard."""
    if name in CONSTANTS:
        return CONSTANTS[name]
    made = _CALLS.get(name) or _make(name)
    if made is None:
        raise AttributeError(f"AIS has no function {name!r} here")
    made.__name__, made.__doc__ = name, usage(name)
    globals()[name] = made
    return made


def __dir__() -> list[str]:
    asynchronous = [f"{name}Async" for name, row in FUNCTIONS.items() if row.callback]
    return sorted({*__all__, *CONSTANTS, *_CALLS, *FUNCTIONS, *asynchronous})


def usage(name: str) -> str:
    """Parameters of a function, and what it returns."""
    row = FUNCTIONS.get(name) or FUNCTIONS.get(name.removesuffix("Async"))
    if name in _CALLS or row is None:
        parameters = list(signature(_CALLS[name]).parameters)
        if not name.endswith("Initialize"):
            parameters[0] = "handle"
        gives = getattr(_CALLS[name], "gives", "handle version")
    else:
        parameters = list(signature(row.request).parameters)[row.is_about_opening :]
        gives = row.gives
        if name not in FUNCTIONS:
            if row.timeout is not None:
                del parameters[row.timeout]
            parameters.insert(0, "invocation")
            gives = ""
        parameters.insert(0, "handle")
    return f"{name}({', '.join(parameters)}) -> {', '.join(('error', *gives.split()))}"


def _make(name: str) -> Callable[..., Any] | None:
    row = FUNCTIONS.get(name)
    if row is not None:
        return _bind(row, call)
    row = FUNCTIONS.get(name.removesuffix("Async"))
    return _bind(row, call_async) if row is not None and row.callback else None


def _bind(row: Function, how: Callable[..., Any]) -> Callable[..., Any]:
    return lambda handle, *arguments: how(row, handle, *arguments)
