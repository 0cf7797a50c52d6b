"""Calls of Celery's result backend, both through results and directly, as Airflow makes them."""

from collections.abc import Collection, Iterator
from random import Random
from typing import Any, Final

from celery import Celery, Task, states
from celery.app.task import Context

from tests.contrib.differential.play import (
    LARGE,
    TTL_SECONDS,
    Call,
    Product,
    Subject,
    choose_calls,
)

SECONDS_MAX: Final = 30
KEYS: Final = "k", b"k", "é", b"other"
TASKS: Final = "one", "two", "three"
STATES: Final = "STARTED", "PROGRESS", "RETRY", "REVOKED", "FAILURE", "SUCCESS", "SUCCESS"
_WEIGHTS: Final = {
    "set": 4, "get": 2, "mget": 2, "delete": 1, "incr": 1, "expire": 1, "advance": 1,
    "store": 8, "meta": 2, "read_states": 2, "result": 2, "forget": 1, "get_many": 1,
    "save_group": 1, "restore_group": 1, "delete_group": 1, "chord": 1,
}  # fmt: skip


def _describe(meta: dict[str, Any]) -> object:
    """Return a task's state without the time of its end."""
    return sorted({**meta, "date_done": type(meta.get("date_done", ...))}.items())


class Results(Subject):
    def __init__(self, product: Product, allowed: Collection[str]) -> None:
        super().__init__(product, allowed)
        app = Celery(broker="memory://", backend=product.url, set_as_current=False)
        app.conf.result_backend_transport_options = {"global_keyprefix": product.prefix}
        app.conf.result_expires = 2 * TTL_SECONDS
        app.conf.result_extended = True
        self._app, self._backend = self.enter_context(app), app.backend
        self._chords, self._callbacks = 0, []
        if product.is_redis:
            self.callback(self._backend.client.connection_pool.disconnect)
            # No call waits for a result, and the garbage collector would unsubscribe at any time.
            self._backend.result_consumer.consume_from = lambda _: None

        class Callback(Task):
            name = "callback"

            def apply_async(_, arguments: Any, *__: Any, **___: Any) -> None:  # noqa: N805  # `self` is the subject
                self._callbacks.append(arguments)

        self._callback = app.register_task(Callback())

    @classmethod
    def generate(cls, random: Random) -> Iterator[Call]:
        pick = random.choice
        for name in choose_calls(random, _WEIGHTS):
            key, task = pick(KEYS), pick(TASKS)
            tasks = random.sample(TASKS, random.randint(1, 3))
            value = LARGE if random.random() < 0.04 else pick(["é", "", "7", 41, 1.5, None, [1]])
            outcomes = [(n, random.random() < 0.9) for n in random.sample(range(3), 3)]
            arguments = {
                "set": (key, pick([value, b"\xff"]), pick([None, None, 0, TTL_SECONDS])),
                **dict.fromkeys(["get", "delete", "incr"], (key,)),
                "mget": (random.choices(KEYS, k=random.randint(0, 4)),),
                "expire": (key, pick([0, TTL_SECONDS, 3 * TTL_SECONDS])),
                "store": (task, pick(STATES), value),
                **dict.fromkeys(["meta", "result", "forget"], (task,)),
                **dict.fromkeys(["read_states", "get_many", "save_group"], (tasks,)),
                "chord": (3, [*outcomes, pick(outcomes)][:: pick([1, -1])]),
            }
            yield name, *arguments.get(name, ())

    def observe(self) -> object:
        return [*map(self.get, KEYS)], [*map(self.meta, TASKS)], self.restore_group()

    # -- keys --------------------------------------------------------------------------------------

    def set(self, key: Any, value: Any, expires: int | None = None) -> object:
        return self._backend.set(key, value, **({} if expires is None else {"expires": expires}))

    def get(self, key: Any) -> object:
        return self._backend.get(key)

    def mget(self, keys: list[Any]) -> object:
        return self._backend.mget(keys)

    def delete(self, key: Any) -> object:
        return self._backend.delete(key)

    def incr(self, key: Any) -> object:
        return self._backend.incr(key)

    def expire(self, key: Any, seconds: int) -> object:
        return self._backend.expire(key, seconds)

    def client(self) -> object:
        return self._backend.client.ping()

    # -- tasks -------------------------------------------------------------------------------------

    def store(self, task: str, state: str, value: Any) -> object:
        result = KeyError(value) if state in states.EXCEPTION_STATES else value
        request = Context(id=task, task="job", args=[1], kwargs={}, group="group", parent_id="p")
        return self._backend.store_result(task, result, state, "traceback", request=request)

    def meta(self, task: str) -> object:
        return _describe(self._backend.get_task_meta(task))

    def read_states(self, tasks: list[str]) -> object:
        keys = [*map(self._backend.get_key_for_task, tasks)]
        values = self._backend.mget(keys)
        return keys, [value and _describe(self._backend.decode_result(value)) for value in values]

    def result(self, task: str) -> object:
        result = self._app.AsyncResult(task)
        answer = result.state, result.info, result.traceback, result.name, result.args
        return answer, result.ready() and result.get(SECONDS_MAX)

    def forget(self, task: str) -> object:
        return self._app.AsyncResult(task).forget()

    def get_many(self, tasks: list[str]) -> object:
        """Fetch finished tasks. Celery passes them through a set, so they have no order."""
        finished = {x for x in tasks if self._backend.get_state(x) in states.READY_STATES}
        self._backend._cache.clear()
        found = self._backend.get_many(finished, SECONDS_MAX, interval=0.001)
        return sorted((task, _describe(meta)) for task, meta in found)

    # -- groups and chords -------------------------------------------------------------------------

    def save_group(self, tasks: list[str]) -> None:
        self._app.GroupResult("group", [*map(self._app.AsyncResult, tasks)]).save()

    def restore_group(self) -> object:
        if (group := self._app.GroupResult.restore("group")) is None:
            return None
        return group.as_tuple(), group.completed_count(), group.ready(), group.failed()

    def delete_group(self) -> object:
        return self._backend.delete_group("group")

    def chord(self, size: int, outcomes: list[tuple[int, bool] | None]) -> object:
        """Finish a chord's tasks, and report when its callback is sent. None lets time pass."""
        self._chords += 1
        backend, name, seen = self._backend, f"chord-{self._chords}", []
        body = self._callback.s().set(task_id=f"{name}-body")
        header = [self._app.AsyncResult(f"{name}-{index}") for index in range(size)]
        backend.apply_chord((name, header), body)
        backend.set_chord_size(name, size)
        for outcome in outcomes:
            if outcome is None:
                self.advance()
                continue
            index, succeeds = outcome
            request = Context(id=header[index].id, group=name, group_index=index, chord=body)
            if succeeds:
                backend.mark_as_done(request.id, index, request)
            else:
                backend.mark_as_failure(request.id, KeyError(index), request=request)
            meta = backend.get_task_meta(body.id)
            seen.append(([*self._callbacks], meta["status"], meta["result"]))
        self._callbacks.clear()
        return seen
