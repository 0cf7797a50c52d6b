"""Uses pretalx over HTTP, and remembers what it has confirmed."""

import sys
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from http.cookies import SimpleCookie
from random import Random
from typing import NamedTuple
from urllib.parse import urlencode

ADDRESS, PASSWORD = "admin@trial.test", "only for the trial"
_CSRF_TOKEN = "a" * 32
_LOGIN_SECONDS = 300
"""How long a visitor stays. The session must also outlast the wait at the end of a run."""


class Response(NamedTuple):
    status: int = 0
    location: str = ""
    session: str = ""


class Visitors:
    def __init__(self, address: str) -> None:
        self._address, self._random = address, Random(0)
        self.logins: list[str] = []
        """The sessions of the current visitors, oldest first."""
        self.login_times: dict[str, float] = {}
        self.lost_logins: set[str] = set()
        """The sessions that were sent to the login page, even if they still exist."""
        self.mails: dict[str, float] = {}
        """When each address was promised a mail."""
        self.pending_results: list[str] = []
        """The progress pages of the tasks that have not reported success."""
        self.results = 0
        self.requests: list[tuple[int, float]] = []
        """The status and duration of each request."""

    def request(self, path: str, session: str = "", form: dict[str, str] | None = None) -> Response:
        headers = {
            "Cookie": f"pretalx_csrftoken={_CSRF_TOKEN}; pretalx_session={session}",
            "X-CSRFToken": _CSRF_TOKEN,
            "Content-Type": "application/x-www-form-urlencoded",
        }
        method, body = ("GET", None) if form is None else ("POST", urlencode(form))
        start = time.monotonic()
        try:
            with closing(HTTPConnection(self._address, timeout=90)) as connection:
                connection.request(method, path, body, headers)
                (reply := connection.getresponse()).read()
            cookies = SimpleCookie("; ".join(reply.headers.get_all("Set-Cookie", [])))
            issued = cookies["pretalx_session"].value if "pretalx_session" in cookies else ""
            response = Response(reply.status, reply.getheader("Location", ""), issued)
        except (OSError, HTTPException):
            response = Response()
        self.requests.append((response.status, seconds := time.monotonic() - start))
        if seconds > 2 or response.status not in (200, 302):
            print(time.strftime("%X"), path, response.status, f"{seconds:.1f} s", file=sys.stderr)
        if session and "/login/" in response.location:
            self.lost_logins.add(session)
        return response

    def take_step(self, number: int) -> None:
        """Use an earlier login, and start a task. Every fourth step adds a login."""
        while self.logins and self.login_times[self.logins[0]] < time.monotonic() - _LOGIN_SECONDS:
            self.is_logged_in(self.logins.pop(0))
        if number % 4 == 0 or not self.logins:
            self._log_in()
        if self.logins:
            self.is_logged_in(self._random.choice(self.logins))
        if number % 2 and self.logins:
            self._send_draft(number)
        else:
            self._reset_password(number)
        self.poll_result()

    def is_logged_in(self, session: str) -> bool:
        """Fetch the administrator's page, which also asks the broker for its backlog."""
        return self.request("/orga/admin/", session).status == 200

    def poll_result(self) -> None:
        if self.pending_results:
            page = self.pending_results.pop(0)
            if self.request(page, self.logins[-1]).location.rstrip("/").endswith("/mails/sent"):
                self.results += 1
            else:
                self.pending_results.append(page)

    def _log_in(self) -> None:
        form = {"login_email": ADDRESS, "login_password": PASSWORD}
        if (response := self.request("/orga/login/", form=form)).status == 302:
            self.logins.append(response.session)
            self.login_times[response.session] = time.monotonic()

    def _reset_password(self, number: int) -> None:
        address = f"user{number}@trial.test"
        if self.request("/orga/reset/", form={"login_email": address}).status == 302:
            self.mails[address] = time.monotonic()

    def _send_draft(self, number: int) -> None:
        """Start a task that has a result, and that starts another to send the mail."""
        path = f"/orga/event/trial/mails/outbox/send?pks={number}"
        if "async_id=" in (page := self.request(path, self.logins[-1], {}).location):
            self.mails[f"draft{number}@trial.test"] = time.monotonic()
            self.pending_results.append(page)
