"""`unisono view`: serve a live view of the cluster to a web browser.

The server offers the static files in `page` and the current snapshot as JSON. All paths start with
a secret token, and requests without it are rejected. So are requests whose Host header is not a
loopback name, which prevents DNS rebinding attacks.
"""

import asyncio
import ipaddress
import json
import secrets
import signal
from collections.abc import Callable, Sequence
from contextlib import closing
from hmac import compare_digest
from importlib.resources import files
from typing import Any, Final

from unisono._base.errors import UnisonoError
from unisono._base.text import format_command
from unisono._daemon.http_server import PLAIN_TEXT, Handler, HttpError, Request, Response, Server
from unisono._os.command import EXIT_FAILED, CommandParser, printable, report_error
from unisono._os.linux.listen_socket import UNIX, Listener
from unisono.cli.events import Event
from unisono.cli.target import Target, add_target, report_absence
from unisono.cli.watch.history import History
from unisono.cli.watch.poll import now, poll
from unisono.cli.watch.snapshot import Snapshot
from unisono.cli.watch.store_panel import StorePanel, Table
from unisono.store.commands.client_command import check_url

TOKEN_BYTES: Final = 16
POLL_INTERVAL_SECONDS: Final = 1.0
SNAPSHOT_FILE: Final = "snapshot.json"
_FILES: Final = {
    "": ("cli/watch/page/page.html", "text/html; charset=utf-8"),
    "style.css": ("_base/style.css", "text/css; charset=utf-8"),
    "watch.css": ("cli/watch/page/watch.css", "text/css; charset=utf-8"),
    "dom.js": ("cli/watch/page/dom.js", "text/javascript; charset=utf-8"),
    "matrix.js": ("cli/watch/page/matrix.js", "text/javascript; charset=utf-8"),
    "charts.js": ("cli/watch/page/charts.js", "text/javascript; charset=utf-8"),
    "store.js": ("cli/watch/page/store.js", "text/javascript; charset=utf-8"),
    "watch.js": ("cli/watch/page/watch.js", "text/javascript; charset=utf-8"),
}
"""The resource path and content type of each static file, by URL path below the token."""
_PROPERTIES: Final[dict[type, tuple[str, ...]]] = {
    Event: ("extent", "is_gap", "shown_earliest", "shown_end"),
    StorePanel: ("age",),
    Table: ("omission",),
}
"""What the page gets in addition to the fields."""
_CONTENT_SECURITY_POLICY: Final = (
    "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
_HEADERS: Final = (
    ("Content-Security-Policy", _CONTENT_SECURITY_POLICY),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Referrer-Policy", "no-referrer"),
    ("X-Content-Type-Options", "nosniff"),
    ("Cache-Control", "no-store"),
)


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "view",
        "Serve a web page that shows the store's voters, latency, quota, locks and clients, "
        "and the ring's nodes, quorum, the links "
        "between all nodes, graphs, incidents and groups. The page is available until Ctrl-C or "
        "SIGTERM, only from this host, and only at the secret URL that is printed.",
        {0: "the server was stopped", EXIT_FAILED: "cannot listen on the address"},
    )
    add_target(parser)
    parser.add_argument(
        "--listen",
        metavar="ADDRESS",
        default="127.0.0.1:0",
        help="listen on 127.0.0.1:PORT, [::1]:PORT or unix:PATH (default: a free port on "
        "127.0.0.1)",
    )
    return parser


def run(arguments: Sequence[str]) -> int:
    """Serve the page until a signal arrives, and return the exit status."""
    options = parser().parse_args(arguments)
    check_url("view", options)
    try:
        target = Target(options)
        listener = Listener(options.listen)
    except UnisonoError as error:
        return report_error("view", error)
    report_absence("view", target.url)
    with closing(listener):
        asyncio.run(_serve(target, listener))
    return 0


async def _serve(target: Target, listener: Listener) -> None:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    history = History(now())
    token = secrets.token_urlsafe(TOKEN_BYTES)

    async with asyncio.TaskGroup() as tasks:
        server = Server(listener.socket, serve_page(token, lambda: history.snapshot), tasks)
        watcher = tasks.create_task(poll(target, history, POLL_INTERVAL_SECONDS))
        print(_format_address(listener.display_address, token), flush=True)
        await stop.wait()
        server.close()
        watcher.cancel()


def _format_address(address: str, token: str) -> str:
    if address.startswith(UNIX):
        tunnel = format_command("ssh -L", f"8080:{address.removeprefix(UNIX)}")
        return (
            f"{address} serves /{token}/\nFrom another machine: {tunnel} THIS-MACHINE, "
            f"then open http://localhost:8080/{token}/"
        )
    return f"{address}/{token}/\nOpen this address in a browser. Press Ctrl-C to stop."


def serve_page(token: str, get_snapshot: Callable[[], Snapshot]) -> Handler:
    """Return a handler that serves the page at `/<token>/`, with data from `get_snapshot`."""
    package = files("unisono")
    contents = {
        f"/{token}/{name}": Response(
            package.joinpath(resource).read_bytes(), content_type, _HEADERS
        )
        for name, (resource, content_type) in _FILES.items()
    }

    async def handle_request(request: Request) -> Response:
        if not is_loopback(request.host):
            raise HttpError(403, "host not allowed: use the URL that `unisono view` printed")
        start = f"/{token}/"
        prefix = f"{request.path}/"[: len(start)]
        if not compare_digest(prefix.encode("latin-1"), start.encode()):
            raise HttpError(404, "invalid token: use the URL that `unisono view` printed")
        if len(request.path) < len(start):  # the page's relative links need the final slash
            return Response(b"", PLAIN_TEXT, (("Location", start), *_HEADERS), status=307)
        if request.path == start + SNAPSHOT_FILE:
            return _snapshot_response(get_snapshot())
        if request.path not in contents:
            raise HttpError(404, "file not found")
        return contents[request.path]

    return handle_request


def _snapshot_response(snapshot: Snapshot) -> Response:
    body = json.dumps(snapshot, default=_as_json)
    return Response(body.encode(), "application/json", _HEADERS)


def is_loopback(host: str) -> bool:
    """Return True if a Host header is `localhost` or a loopback address."""
    name, colon, port = host.rpartition(":")
    if not colon or not port.isdecimal():
        name = host
    if name.lower() == "localhost":
        return True
    try:
        return ipaddress.ip_address(name.removeprefix("[").removesuffix("]")).is_loopback
    except ValueError:
        return False


def _as_json(value: Any) -> dict[str, object]:
    """Convert one level of a dataclass. `asdict` would copy the whole matrix and every series."""
    names = *value.__slots__, *_PROPERTIES.get(type(value), ())
    members = {name: getattr(value, name) for name in names}
    return {name: _escape(each) for name, each in members.items()}


def _escape(value: object) -> object:
    """Make control characters visible, as in a terminal. They could hide or reorder other text."""
    if isinstance(value, str):
        return value if value.isprintable() else printable(value)
    return [*map(_escape, value)] if isinstance(value, list | tuple | frozenset) else value
