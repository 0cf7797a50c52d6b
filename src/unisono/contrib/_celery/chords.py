"""Chords, whose callback runs when all tasks of a group have finished.

Each task stores its result under its own ID, and the keys are counted. A counter would also count
a second delivery, and start the callback too early.
"""

import logging
from math import inf
from typing import Any, Final

from celery import states
from celery.canvas import maybe_signature
from celery.exceptions import ChordError
from celery.result import GroupResult, allow_join_result, result_from_tuple
from celery.utils.functional import _regen
from kombu.utils.encoding import str_to_bytes

LOG: Final = logging.getLogger("unisono")
LIFETIME_SECONDS_MIN: Final = 7 * 24 * 3600
"""How long an unfinished chord is kept, so that a short `result_expires` cannot break it."""
_FINISHED: Final = -1
"""Replaces the size, so that a task that runs again removes its result."""
_FINISHED_SECONDS: Final = 600


class Chord:
    """The keys of one chord. Each method is safe to repeat."""

    def __init__(self, backend: Any, group_id: str) -> None:
        self._backend, self._id = backend, group_id
        self._values = backend.store.open_values("chords")
        expires = backend.prepare_expires(backend.app.conf.get("result_chord_expires"))
        self._ttl = max(expires or inf, LIFETIME_SECONDS_MIN)
        self._size, self._header = f"{group_id}/size", f"{group_id}/header"
        self._parts, self._added = f"{group_id}/part/", f"{group_id}/added/"

    def begin(self, results: Any) -> None:
        """Forget an earlier run with this ID, and store the header's shape if it is nested."""
        if self._values.get(self._size) == _FINISHED:
            self._values.delete(self._size)
        is_lazy = isinstance(results, _regen)  # iterating would run the application's generator
        if not is_lazy and any(isinstance(each, GroupResult) for each in results):
            self._store(self._header, self._backend.app.GroupResult(self._id, results).as_tuple())

    def set_size(self, size: int) -> None:
        """Record the number of tasks in the header."""
        self._values.set(self._size, size, self._ttl)

    def add_task(self, task_id: str) -> None:
        """Expect one more task."""
        self._values.set(f"{self._added}{task_id}", 1, self._ttl)

    def finish_task(self, request: Any, state: str, result: Any) -> None:
        """Record a task's outcome, and end the chord if no other is missing."""
        key, entries = f"{self._parts}{request.id}", self._values.entries
        encoded = self._backend.encode_result(result, state)
        self._store(key, [request.group_index, request.id, state, encoded])
        if (size := entries.get(self._size)) is None:
            return
        # A task adds others before it finishes, so the additions have to be read last.
        extra = entries.count(self._parts) - size
        if size == _FINISHED or (extra >= 0 and extra >= entries.count(self._added)):
            self._end(maybe_signature(request.chord, app=self._backend.app))

    def _store(self, key: str, value: Any) -> None:
        self._values.set(key, str_to_bytes(self._backend.encode(value)), self._ttl, if_revision=0)

    def _end(self, callback: Any) -> None:
        """Send the callback, unless that has been done, and delete the results.

        Several tasks can find the chord complete. With a flag in place of the lock, a worker that
        died after setting it would keep the others from ever sending the callback.
        """
        values = self._values
        lock = values.cluster.lock(f"{self._backend.store.prefix}chord/{self._id}")
        lock.acquire()
        try:
            if values.get(self._size) not in (None, _FINISHED):
                self._send(callback)
                values.set(self._size, _FINISHED, _FINISHED_SECONDS)
            keys = [key for key, _ in values.entries.items(f"{self._id}/") if key != self._size]
            values.delete_many(keys)
        finally:
            lock.release()

    def _send(self, callback: Any) -> None:
        try:
            callback.delay(self._join())
        except Exception as error:
            LOG.exception("Chord %r raised: %r", self._id, error)
            if not isinstance(failure := error, ChordError):
                failure = ChordError(f"Callback error: {error!r}")
            self._backend.chord_error_from_stack(callback, failure)

    def _join(self) -> Any:
        """Return the results in the order of the header. Raises ChordError if a task has failed."""
        backend, values = self._backend, self._values
        entries = sorted(values.entries.entries(self._parts), key=lambda entry: entry.created)
        parts = [backend.decode(values.resolve(entry.key, entry.value)) for entry in entries]
        parts.sort(key=lambda part: inf if part[0] is None else part[0])
        for _, task_id, state, result in parts:
            if state in states.PROPAGATE_STATES:
                cause = backend.exception_to_python(result)
                raise ChordError(f"Dependency {task_id} raised {cause!r}") from cause
        if (shape := values.get(self._header)) is None:
            return [result for *_, result in parts]
        header = result_from_tuple(backend.decode(shape), backend.app)
        with allow_join_result():
            return header.join_native(timeout=backend.app.conf.result_chord_join_timeout)
