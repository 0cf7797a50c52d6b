"""Checks of the functions that an application passes to the public API.

Calling an `async def` or a generator function runs none of its body, and raises nothing. Its caller
would report work as done that was never begun. So each function is examined when it is passed. A
lambda or a decorator can hide what it calls, so its results are examined too.
"""

from __future__ import annotations

import dis
import inspect
import logging
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final, ParamSpec

from unisono._base.errors import UsageError
from unisono._base.text import show_value

LOG: Final = logging.getLogger("unisono")
_P = ParamSpec("_P")
_CONSTANT_LOADS: Final = ("LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT")
"""The last two are from Python 3.14, and 3.15 loads None with the last."""


def check_callback(name: str, callback: object, arguments: int, *, may_yield: bool = False) -> None:
    """Raise UsageError unless a call with that many arguments would run `callback` to its end."""
    function = _check_call(name, callback, arguments, may_yield=may_yield)
    if inspect.iscoroutinefunction(function):
        raise UsageError(
            f"{name} is an `async def`, but is called without `await`: use a plain `def`"
        )


def check_async_callback(name: str, callback: object, arguments: int) -> None:
    """Raise UsageError unless a call with that many arguments may return an awaitable."""
    function = _check_call(name, callback, arguments, may_yield=False)
    if not inspect.iscoroutinefunction(function) and _returns_only_constants(function):
        raise UsageError(
            f"{name} returns nothing to await: make it an `async def`, which can run blocking code "
            "with asyncio.to_thread"
        )


def check_finished(name: str, result: object) -> None:
    """Raise UsageError if the callback `name` has returned its work instead of doing it."""
    if isinstance(result, CoroutineType | GeneratorType):
        result.close()
    elif not isinstance(result, AsyncGeneratorType):
        return
    kind = "coroutine" if isinstance(result, CoroutineType) else "generator"
    raise UsageError(f"{name} returned a {kind} instead of running it")


def guard_observer(
    name: str, observer: Callable[_P, object] | None, arguments: int
) -> Callable[_P, None]:
    """Check an optional callback that only reports, and return one that logs its failures.

    Otherwise a mistake in a progress bar or a log line would abort the work that it describes.
    """
    if observer is None:
        return lambda *_, **__: None
    from asyncio import CancelledError  # blocking programs should not pay for this import

    check_callback(name, observer, arguments)

    def call(*values: _P.args, **options: _P.kwargs) -> None:
        try:
            check_finished(name, observer(*values, **options))
        except (Exception, CancelledError):  # only an `await` can deliver a real cancellation
            LOG.exception("The callback `%s` has failed", name)

    return call


def find_function(callback: Any) -> Any:
    """Return the function behind a partial, a method or a callable object."""
    while isinstance(callback, partial):
        callback = callback.func
    if not (inspect.isroutine(callback) or inspect.iscoroutinefunction(callback)):
        callback = type(callback).__call__
    return getattr(callback, "__func__", callback)


def _check_call(name: str, callback: object, arguments: int, *, may_yield: bool) -> Any:
    if not callable(callback):
        raise UsageError(f"{name} must be a function, got {show_value(callback)}")
    try:
        # A decorator may supply some of the arguments of the function that it wraps.
        signature = inspect.signature(callback, follow_wrapped=False)
    except (TypeError, ValueError):  # many built-in functions have none
        pass
    else:
        try:
            signature.bind(*range(arguments))
        except TypeError as error:
            raise UsageError(f"{name} must take {arguments} argument(s): {error}") from None
    function = find_function(callback)
    if inspect.isasyncgenfunction(function):
        raise UsageError(f"{name} is an asynchronous generator, so calling it would not run it")
    if inspect.isgeneratorfunction(function) and not may_yield:
        raise UsageError(f"{name} is a generator, so calling it would not run it: remove `yield`")
    return function


def _returns_only_constants(function: object) -> bool:
    """Tell a function that does its work itself from one that may return another's coroutine."""
    return inspect.isfunction(function) and all(
        previous.opname in _CONSTANT_LOADS and not each.is_jump_target
        for previous, each in pairwise(dis.get_instructions(function))
        if each.opname == "RETURN_VALUE"
    )
