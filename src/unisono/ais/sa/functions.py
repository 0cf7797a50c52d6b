"""The two ways to define a standard function: as a `Function` entry or with a decorator."""

from collections.abc import Callable
from functools import partial, wraps
from typing import Any, Final, NamedTuple

from unisono._base.errors import ClusterError, CsError, UsageError
from unisono.ais.client.core import Refusal
from unisono.ais.sa.service import LATEST, ObjectHandle, Service, find_object, find_service
from unisono.ais.services.context import RequestError
from unisono.ais.wire.objects import END, Opened

CALLS: Final[dict[str, Callable[..., Any]]] = {}
"""The functions that have been defined with `standard_function`, by name."""
_ERRORS: Final = (ClusterError, RequestError, UsageError)


def _code_of(error: Exception) -> CsError:
    return error.code if isinstance(error, ClusterError | RequestError) else CsError.INVALID_PARAM


def standard_function(
    name: str, output_names: str = "", errors: tuple[type[Exception], ...] = _ERRORS
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Register a function under `name`, converting the `errors` that it raises to error codes.

    `output_names` lists its output parameters, separated by spaces.
    """
    output_count = len(output_names.split())

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        def wrapper(*arguments: Any, **kwargs: Any) -> Any:
            try:
                result = function(*arguments, **kwargs)
            except errors as error:
                code = _code_of(error)
                return (code, *[None] * output_count) if output_count else code
            if not output_count:
                return CsError.OK
            return (CsError.OK, *(result if output_count > 1 else (result,)))

        vars(wrapper)["output_names"] = output_names  # read by usage()
        CALLS[name] = wrapper
        return wrapper

    return decorate


def _no_outputs(_result: Any) -> tuple[Any, ...]:
    return ()


class Function(NamedTuple):
    """The description of a standard function that maps to a single request."""

    request: Callable[..., Any]
    """Builds the request from the open object, if `takes_object`, and the arguments."""
    outputs_of: Callable[[Any], tuple[Any, ...]] = _no_outputs
    """Converts the result to the output parameters."""
    takes_object: bool = False
    timeout: int | None = None
    """The index of the timeout argument."""
    callback: str = ""
    """The asynchronous form's callback, which gets the invocation, outputs and error code."""
    output_names: str = ""
    """The names of the output parameters, separated by spaces."""
    has_error_index: bool = False
    """Whether the last output parameter is the index of the failed element."""
    require_callback: Callable[[Any], str] | None = None
    """Returns the name of the callback that a request requires, if any."""

    @property
    def output_count(self) -> int:
        """The number of output parameters."""
        return len(self.output_names.split())


def service_of(function: str) -> str:
    """Return the name of the service that a function belongs to, such as "Ckpt"."""
    return next(name for name in LATEST if function.startswith(f"sa{name}"))


def call(spec: Function, service_name: str, handle: int, *arguments: Any) -> Any:
    """Execute a standard function, and return the error code and output parameters."""
    try:
        service, request = _prepare(spec, service_name, handle, arguments)
        result = service.ask(request, None if spec.timeout is None else arguments[spec.timeout])
    except _ERRORS as error:
        empty_outputs: list[Any] = [None] * spec.output_count
        if spec.has_error_index:
            empty_outputs[-1] = getattr(error, "part", None)
        return (_code_of(error), *empty_outputs) if empty_outputs else _code_of(error)
    if not spec.output_count:
        return CsError.OK
    return CsError.OK, *_outputs(spec, service, request, result), *[None] * spec.has_error_index


def call_async(
    spec: Function, service_name: str, handle: int, invocation: int, *arguments: Any
) -> CsError:
    """Start an asynchronous call and return its error code. The callback gets the result."""
    if spec.timeout is not None:
        arguments = (*arguments[: spec.timeout], END, *arguments[spec.timeout :])
    try:
        service, request = _prepare(spec, service_name, handle, arguments)
        service.require_callback(spec.callback)
        service.ensure_connected()
        service.begin(request, partial(_on_answer, spec, service, request, invocation))
    except _ERRORS as error:
        return _code_of(error)
    return CsError.OK


def _prepare(
    spec: Function, service_name: str, handle: int, arguments: tuple[Any, ...]
) -> tuple[Service, Any]:
    if spec.takes_object:
        target = find_object(handle, service_name)
        return target.service, spec.request(target, *arguments)
    service, request = find_service(handle, service_name), spec.request(*arguments)
    if spec.require_callback and (callback := spec.require_callback(request)):
        service.require_callback(callback)
    return service, request


def _on_answer(
    spec: Function, service: Service, request: Any, invocation: int, answer: Any
) -> None:
    if isinstance(answer, Refusal):
        results = (*[None] * spec.output_count, answer.code)
        service.schedule_callback(spec.callback, invocation, *results)
        return
    # An object gets its handle at dispatch, so that no other callback mentions it earlier.
    service.schedule_lazily(
        spec.callback,
        lambda: (invocation, *_outputs(spec, service, request, answer), CsError.OK),
        service,
    )


def _outputs(spec: Function, service: Service, request: Any, result: Any) -> tuple[Any, ...]:
    """Convert a result to output parameters, creating a handle for a newly opened object."""
    if isinstance(result, Opened):
        opened = ObjectHandle(service, result.handle, request.name)
        opened.incarnation = result.incarnation
        return (opened.handle,)
    return spec.outputs_of(result)
