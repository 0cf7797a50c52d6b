"""Apply the leak checks and event loop guards of the test suite."""

from tests.conftest import (  # noqa: F401  # pytest finds fixtures by name
    anyio_backend,
    loop_never_blocked,
    no_leaked_resources,
    no_leaked_tasks,
)
