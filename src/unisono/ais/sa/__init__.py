"""The SA Forum AIS functions under their standard names, for porting existing applications.

New applications should use `unisono.ais` instead.

Each function takes the standard's input parameters in order. It returns the error code, followed by
any output parameters, which are None on failure. Times are in nanoseconds. The `sa...Initialize`
functions take a dictionary that maps callback names to callables. `usage` shows a function's
signature.

Example:
    >>> error, evt, version = sa.saEvtInitialize({}, sa.VERSION)
    >>> flags = sa.SA_EVT_CHANNEL_CREATE | sa.SA_EVT_CHANNEL_PUBLISHER
    >>> error, channel = sa.saEvtChannelOpen(evt, "news", flags, sa.SA_TIME_END)
    >>> error == sa.SA_AIS_OK
    True
    >>> error = sa.saEvtFinalize(evt)
"""

from collections.abc import Callable
from inspect import signature
from typing import Any, Final

from unisono._base.errors import CsError
from unisono.ais.client.values import Name, encoded
from unisono.ais.sa import calls, locks, messages, timers
from unisono.ais.sa.calls import FUNCTIONS
from unisono.ais.sa.constants import CONSTANTS
from unisono.ais.sa.functions import CALLS, Function, call, call_async, service_of
from unisono.ais.sa.service import VERSION
from unisono.ais.wire.msg import Send

__all__ = ["VERSION", "SaAisErrorT", "message", "usage"]
SaAisErrorT = CsError
"""The standard's error codes, which have the same values as Corosync's."""
_MODULES: Final = (calls, locks, messages, timers)
"""The modules whose import registers their functions in `CALLS`."""


def message(
    data: bytes,
    *,
    type: int = 0,  # noqa: A002  the field's name
    version: int = 0,
    sender_name: Name = b"",
    priority: int = 3,
) -> Send:
    """Create an SaMsgMessageT for the send and reply functions.

    Args:
        data: The message body.
        type: An application-defined message type.
        version: An application-defined message version.
        sender_name: An unverified name for the sender.
        priority: From 0 (highest) to 3 (lowest).

    Returns:
        An opaque message object.
    """
    return Send(b"", data, priority, type, version, encoded(sender_name))


def __getattr__(name: str) -> Any:
    """Return a standard constant or function, creating the function on first use."""
    if name in CONSTANTS:
        return CONSTANTS[name]
    function = CALLS.get(name) or _build_function(name)
    if function is None:
        raise AttributeError(f"module 'unisono.ais.sa' has no function or constant {name!r}")
    function.__name__, function.__doc__ = name, usage(name)
    globals()[name] = function
    return function


def __dir__() -> list[str]:
    asynchronous = [f"{name}Async" for name, spec in FUNCTIONS.items() if spec.callback]
    return sorted({*__all__, *CONSTANTS, *CALLS, *FUNCTIONS, *asynchronous})


def usage(name: str) -> str:
    """Return a standard function's parameters and return values as a one-line signature.

    Args:
        name: The function's name.

    Raises:
        KeyError: If there is no such function.

    Example:
        >>> sa.usage("saCkptFinalize")
        'saCkptFinalize(handle) -> error'
    """
    spec = FUNCTIONS.get(name) or FUNCTIONS.get(name.removesuffix("Async"))
    if name in CALLS or spec is None:
        parameters = list(signature(CALLS[name]).parameters)
        if not name.endswith("Initialize"):
            parameters[0] = "handle"
        output_names = getattr(CALLS[name], "output_names", "handle version")
    else:
        parameters = list(signature(spec.request).parameters)[spec.takes_object :]
        output_names = spec.output_names
        if name not in FUNCTIONS:
            if spec.timeout is not None:
                del parameters[spec.timeout]
            parameters.insert(0, "invocation")
            output_names = ""
        parameters.insert(0, "handle")
    return f"{name}({', '.join(parameters)}) -> {', '.join(('error', *output_names.split()))}"


def _build_function(name: str) -> Callable[..., Any] | None:
    spec = FUNCTIONS.get(name)
    if spec is not None:
        return _bind(name, spec, call)
    spec = FUNCTIONS.get(name.removesuffix("Async"))
    return _bind(name, spec, call_async) if spec is not None and spec.callback else None


def _bind(name: str, spec: Function, caller: Callable[..., Any]) -> Callable[..., Any]:
    service = service_of(name)
    return lambda handle, *arguments: caller(spec, service, handle, *arguments)
