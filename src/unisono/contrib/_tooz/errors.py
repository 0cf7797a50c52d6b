"""Translation of Unisono's exceptions into those that tooz's callers expect."""

from collections.abc import Iterator
from contextlib import contextmanager

from tooz import coordination

from unisono import blocking


@contextmanager
def translated() -> Iterator[None]:
    """Raise a `ToozError` in place of any `UnisonoError` from the block."""
    try:
        yield
    except (blocking.Unavailable, blocking.CommitUnknown) as error:
        raise coordination.OperationTimedOut(str(error), cause=error) from error
    except (blocking.ConnectionLost, blocking.PermissionDenied) as error:
        raise coordination.ToozConnectionError(str(error), cause=error) from error
    except blocking.UnisonoError as error:
        raise coordination.ToozError(str(error), cause=error) from error
