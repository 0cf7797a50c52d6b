"""The HTTP handler of `unisono view`, which serves the static files and the current snapshot.

All paths start with a secret token, and requests without it are rejected. So are requests whose
Host header is not a loopback name, which prevents DNS rebinding attacks.
"""

import ipaddress
import json
import time
from collections.abc import Callable
from dataclasses import asdict
from hmac import compare_digest
from importlib.resources import files
from typing import Final

from unisono._cli.http_server import Handler, Refused, Request, Response
from unisono._cli.watch.picture import Picture

_FILES: Final = {
    "": ("_cli/watch/page/page.html", "text/html; charset=utf-8"),
    "style.css": ("_base/style.css", "text/css; charset=utf-8"),
    "watch.css": ("_cli/watch/page/watch.css", "text/css; charset=utf-8"),
    "watch.js": ("_cli/watch/page/watch.js", "text/javascript; charset=utf-8"),
}
"""The resource path and content type of each static file, by URL path below the token."""
PICTURE: Final = "picture.json"
_POLICY: Final = (
    "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
_HEADERS: Final = (
    ("Content-Security-Policy", _POLICY),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Referrer-Policy", "no-referrer"),
    ("X-Content-Type-Options", "nosniff"),
    ("Cache-Control", "no-store"),
)


def serve_page(token: str, look: Callable[[], Picture]) -> Handler:
    """Return a handler that serves the page at `/<token>/`, with data from `get_snapshot`."""
    folder = files("unisono")
    contents = {
        f"/{token}/{name}": Response(folder.joinpath(place).read_bytes(), kind, _HEADERS)
        for name, (place, kind) in _FILES.items()
    }

    async def answer(request: Request) -> Response:
        if not is_loopback(request.host):
            raise Refused(403, "host not allowed: use the URL that `unisono view` printed")
        start = f"/{token}/"
        given = request.path[: len(start)]
        if not compare_digest(given.encode("latin-1"), start.encode()):
            raise Refused(404, "invalid token: use the URL that `unisono view` printed")
        if request.path == start + PICTURE:
            return _picture(look())
        if request.path not in contents:
            raise Refused(404, "file not found")
        return contents[request.path]

    return answer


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


def _picture(picture: Picture) -> Response:
    body = json.dumps({**asdict(picture), "now": time.time()})
    return Response(body.encode(), "application/json", _HEADERS)
