"""The consumer's side of one reservation in a `Queue`."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from unisono._base.errors import CommitUnknown, LeaseLost, UnisonoError
from unisono.replicated._client.aio.primitives import IS_BLOCKING, LossGuard
from unisono.replicated._client.aio.session import Completion, Session
from unisono.replicated._client.holds import Hold
from unisono.replicated._limits import JOB_ERROR_BYTES_MAX, VALUES_IN_FLIGHT_MAX

KIND: Final = "Queue"


def describe_error(error: BaseException) -> str:
    """Return an exception's class and text, even if its `__str__` raises."""
    with suppress(Exception):
        if text := str(error):
            return f"{type(error).__name__}: {text}"
    return type(error).__name__


class Reservation:
    """A ticket, which keeps the connection's lease renewed for as long as it may have a job."""

    def __init__(self, session: Session, name: str, hold: Hold) -> None:
        self.hold = hold
        self._session = session
        self._name = name
        self._ticket = session.next_number()
        self._guard = LossGuard()
        self._description = ""
        self._cancel_timer: Callable[[], object] = lambda: None

    async def request(self, deadline_ms: int | None, timeout: float | None) -> list[Any] | None:
        """Reserve a job and return its row, or end the reservation if none is ready."""
        arguments, lease = (self._ticket, deadline_ms), self.hold.lease
        row: list[Any] | None = await self._session.command(
            KIND,
            self._name,
            "_reserve",
            arguments,
            lease=lease,
            waits=True,
            timeout=timeout,
            batch_max=VALUES_IN_FLIGHT_MAX,
            window=VALUES_IN_FLIGHT_MAX,
        )
        if row is None:
            self.hold.release()
        return row

    def begin(self, description: str, deadline: float | None) -> None:
        """Interrupt the caller once the job is no longer reserved, unless it is a thread."""
        self._description = description
        self.hold.on_loss = self._guard.cancel
        if self.hold.loss:
            raise LeaseLost(f"lost {description}: {self.hold.loss}")
        if deadline is not None and not IS_BLOCKING:
            expire = partial(self._guard.cancel, "the deadline has passed")
            self._cancel_timer = self._session.call_later(deadline, expire).cancel

    def release(self) -> None:
        """Return a job that the application has not seen, if there is one."""
        self._end("_release")

    def fail(self, reason: str, *, is_interrupted: bool = False) -> None:
        """End the attempt without success."""
        self._end("_fail", reason.encode(errors="replace")[:JOB_ERROR_BYTES_MAX], is_interrupted)

    def abort(self, error: BaseException) -> None:
        """Handle the exception that has ended the block. Raises LeaseLost if that was the cause."""
        try:
            self._guard.close(self._description, error)
        except LeaseLost as loss:
            self.fail(describe_error(loss), is_interrupted=bool(self.hold.loss))
            raise
        self.fail(describe_error(error), is_interrupted=not isinstance(error, Exception))

    async def finish(self) -> None:
        """Acknowledge the job, and wait for the cluster to say whether that was in time."""
        with suppress(LeaseLost):
            self._guard.close(self._description, None)
        done = self._end("_finish")
        if self.hold.is_inherited:
            return
        with suppress(UnisonoError):
            await self._session.until(done.is_set)
        if not done.is_set() or isinstance(done.error, CommitUnknown):
            raise CommitUnknown(
                f"the cluster has not confirmed that {self._description} is done: it may run again"
            )
        if not done.result:
            reason = done.error or "its deadline has passed, or it has been discarded"
            raise LeaseLost(f"lost {self._description}, which may run again: {reason}")

    def _end(self, command: str, *arguments: object) -> Completion:
        self._cancel_timer()
        arguments = self._ticket, *arguments
        done = self._session.clean_up(KIND, self._name, command, arguments, lease=self.hold.lease)
        self.hold.release()
        return done
