"""The page of `unisono view` over HTTP: five files, one of which is the picture of now.

Interface:   GET /TOKEN/ and what the page asks for below it.
Invariants:  read-only. Whoever does not know the token gets nothing. Names other than localhost are
             refused, since a page elsewhere could have its own name lead here (DNS rebinding).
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
"""By their names below the token: place in the package, and type."""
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
    """The handler for a server of the page at `/token/`; `look` gives the picture of now."""
    folder = files("unisono")
    contents = {
        f"/{token}/{name}": Response(folder.joinpath(place).read_bytes(), kind, _HEADERS)
        for name, (place, kind) in _FILES.items()
    }

    async def answer(request: Request) -> Response:
        if not is_loopback(request.host):
            raise Refused(403, "use the address that unisono view has printed")
        start = f"/{token}/"
        given = request.path[: len(start)]
        if not compare_digest(given.encode("latin-1"), start.encode()):
            raise Refused(404, "use the address that unisono view has printed")
        if request.path == start + PICTURE:
            return _picture(look())
        if request.path not in contents:
            raise Refused(404, "there is no such file")
        return contents[request.path]

    return answer


def is_loopback(host: str) -> bool:
    """Whether a Host header names this machine by `localhost` or a loopback address."""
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
