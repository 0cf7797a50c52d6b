"""The errors that locks, semaphores, elections and barriers have in common."""

from unisono._base.errors import ClusterError, CsError, UsageError
from unisono.replicated import _limits as limits
from unisono.replicated._client.leases import Request
from unisono.replicated._state.lock_messages import Cause


def check_name(name: object) -> str:
    """Return `name` as a plain string. Raises UsageError if it is not a valid name."""
    if not isinstance(name, str):
        raise UsageError(f"name must be a string, got {name!r}")
    if len(name) > limits.LOCK_NAME_CHARS_MAX:
        message = f"name too long: {len(name)} characters (maximum {limits.LOCK_NAME_CHARS_MAX})"
        raise UsageError(message)
    try:
        name.encode()
    except UnicodeEncodeError:
        raise UsageError(f"name must be valid Unicode, got {name!r}") from None
    return str.__str__(name)


def check_count(argument: str, count: object) -> int:
    """Return a number of permits or parties. Raises UsageError if it is out of range."""
    if not (isinstance(count, int) and 1 <= count <= limits.PERMITS_MAX):
        raise UsageError(f"{argument} must be from 1 to {limits.PERMITS_MAX}, got {count!r}")
    return int(count)


def check_timing(*, lease: object, grace: object, ttl: object = None) -> None:
    """Raise UsageError if a duration is out of range."""
    most = limits.LEASE_SECONDS_MAX
    for argument, value in (("ttl", ttl), ("lease", lease)):
        if value is not None and not (isinstance(value, int | float) and 0 < value <= most):
            raise UsageError(
                f"{argument} must be a positive number of seconds or None, got {value!r}"
            )
    if not (isinstance(grace, int | float) and 0 <= grace <= most):
        raise UsageError(f"grace must be a non-negative number of seconds, got {grace!r}")


def raise_if_rejected(request: Request, argument: str, count: int) -> None:
    """Raise an error if repeating a request for `count` permits or parties would not help."""
    request.coordinator.raise_if_stopped()
    if (removal := request.removal) is None:
        return
    if removal.cause is Cause.MISMATCH:
        name = request.name.partition("/")[2]
        raise UsageError(
            f"{name!r} is in use with {argument}={removal.permits}, not {count}: all of its users "
            "must pass the same number"
        )
    if removal.cause is Cause.LEASE_TOO_LONG:
        raise UsageError(
            f"lease plus grace must be at most {limits.REMOTE_LEASE_SECONDS_MAX:g} seconds in a "
            "remote client: a short lease is enough, because it is renewed in the background"
        )
    if removal.cause is Cause.FULL:
        message = "the lock table has no room for more requests of this client: release some"
        raise ClusterError(CsError.QUEUE_FULL, message)
