"""The users of the conformance application in `shop`, and the checker of what they have seen."""

import json
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from itertools import count
from typing import Any, NamedTuple

from tests.store.programs.host import SECONDS_MAX, wait_for
from unisono import blocking

USERS = "ann", "bob", "cid", "dee"
VIEWS = "cart", "invoice", "async_invoice", "stale", "order"


class Answer(NamedTuple):
    user: str
    view: str
    name: str
    fields: dict[str, Any]


class Shoppers:
    def __init__(self, address: str, views: tuple[str, ...] = VIEWS) -> None:
        self.answers: list[Answer] = []
        self.may_disconnect = False
        """Whether the server is being replaced or stopped, and so may drop a connection."""
        self._address, self._views = address, views
        self._errors: list[str] = []
        self._unknown: list[str] = []
        """The view of each request that may or may not have been executed."""
        self._cookies = dict.fromkeys(USERS, "")
        self._rounds = dict.fromkeys(USERS, 0)
        self._is_stopping = False

    def request(self, user: str, view: str, name: str) -> bool:
        """Record the outcome of a request, and return whether it has been confirmed."""
        headers = {"Cookie": self._cookies[user], "Accept": "text/plain"}
        try:
            with closing(HTTPConnection(self._address, timeout=SECONDS_MAX)) as connection:
                connection.request("GET", f"/{view}/{name}", headers=headers)
                response = connection.getresponse()
                body = response.read()
        except (OSError, HTTPException) as error:
            if not isinstance(error, ConnectionRefusedError):
                self._unknown.append(view)
            if isinstance(error, TimeoutError) or not self.may_disconnect:
                self._errors.append(f"{view}: {error!r}")
            return False
        if response.status != 200:
            self._errors.append(f"{view}: {body[:300]}")
            return False
        if cookie := response.getheader("Set-Cookie"):
            self._cookies[user] = cookie.partition(";")[0]
        self.answers.append(Answer(user, view, name, json.loads(body)))
        return True

    @contextmanager
    def shopping(self) -> Iterator[None]:
        """Let each user log in, and make requests until the block ends."""
        assert all(self.request(user, "login", user) for user in USERS), self._errors
        with ThreadPoolExecutor(len(USERS)) as pool:
            running = pool.map(self._shop, USERS)
            try:
                yield
            finally:
                self._is_stopping = True
            list(running)

    def _shop(self, user: str) -> None:
        for number in count():
            self._rounds[user] = number
            for view in self._views:
                if self._is_stopping:
                    return
                self.request(user, view, f"{user}-{number}")
            time.sleep(0.05)

    def wait_for_rounds(self) -> None:
        """Wait until each user has made every kind of request several more times."""
        before = {**self._rounds}
        wait_for(lambda: all(self._rounds[user] > before[user] + 3 for user in USERS))

    def list_values(self, field: str) -> list[Any]:
        return [each.fields[field] for each in [*self.answers] if field in each.fields]

    def check(self, cluster: blocking.Cluster) -> dict[str, object]:
        """Return the evidence against each rule that has been broken."""
        unknown = Counter(self._unknown)
        numbers, stale, shipped = (
            dict(cluster.open(name, blocking.Dict).items())
            for name in ("numbers", "stale", "shipped")
        )
        by_token = sorted(zip(self.list_values("token"), self.list_values("invoice"), strict=True))
        visits = cluster.open("visits", blocking.Counter).get()
        evidence = {
            "requests succeed": self._errors,
            "users get their own data": [
                fields
                for user, view, name, fields in self.answers
                if view == "cart" and (fields["user"], fields["cart"]) != (user, name)
            ],
            "counters match": _miscount(sorted(self.list_values("visit")), visits, unknown["cart"]),
            "locks exclude": _miscount(
                [number for _, number in by_token],
                numbers["invoice"],
                unknown["invoice"] + unknown["async_invoice"],
            ),
            "locks fence": stale,
            "no job is lost": {x.name for x in self.answers if x.view == "order"} - shipped.keys(),
        }
        print(f"{len(self.answers)} requests were confirmed, and {unknown.total()} dropped")
        return {rule: found for rule, found in evidence.items() if found}


def _miscount(confirmed: list[int], total: int, unknown: int) -> str:
    """Describe the numbers unless they rise up to `total`, with at most `unknown` gaps."""
    is_rising = confirmed == sorted({*confirmed})
    if is_rising and confirmed[-1] <= total <= len(confirmed) + unknown:
        return ""
    return f"{total} after {unknown} unknown outcomes and {confirmed}"
