"""Sequential models of the built-in types."""

from typing import Any

from tests.store.support.linearizability import Call


def step_register(value: Any, call: Call) -> tuple[Any, Any]:
    """Model one `Dict` key, whose value is None when it is missing."""
    match call.name, call.arguments:
        case "get", ():
            return value, value
        case "set", (new,):
            return new, None
        case "replace", (old, new):
            return (new, True) if value == old else (value, False)
        case "pop", ():
            return None, value
    raise AssertionError(call)


def step_accounts(state: tuple[Any, Any], call: Call) -> tuple[tuple[Any, Any], Any]:
    """Model two keys that transactions guard by revision. Each value is written only once."""
    match call.name, call.arguments:
        case "read", ():
            return state, state
        case "transact", (seen, written):
            if any(state[index] != value for index, value in seen.items()):
                return state, False
            return (written.get(0, state[0]), written.get(1, state[1])), True
    raise AssertionError(call)


def step_counter(value: int, call: Call) -> tuple[int, int]:
    """Model a `Counter`."""
    match call.name, call.arguments:
        case "value", ():
            return value, value
        case "add", (amount,):
            return value + amount, value + amount
    raise AssertionError(call)
