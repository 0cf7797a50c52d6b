"""The settings in a `unisono://` URL."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from math import inf
from typing import Any, Final, NamedTuple
from urllib.parse import SplitResult, unquote

from tooz import coordination, utils

from unisono.contrib._common import to_url

MEMBERSHIP_SECONDS: Final = 30.0
REQUEST_SECONDS: Final = 15.0


class Settings(NamedTuple):
    """The settings of a coordinator, as described in docs/how-to/tooz.md."""

    url: str | None
    credentials: str | None
    name: str
    membership_seconds: float
    request_seconds: float


def read_settings(url: SplitResult, options: Mapping[str, Any]) -> Settings:
    """Return the settings. Unknown options are ignored, as applications pass them to any driver."""
    last = utils.collapse(dict(options))
    timeout = _read_seconds(last, "timeout", MEMBERSHIP_SECONDS)
    return Settings(
        url=to_url([*url.netloc.split(","), *options.get("member", ())]),
        credentials=last.get("credentials"),
        name=unquote(url.path.strip("/")) or "tooz",
        membership_seconds=_read_seconds(last, "membership_timeout", timeout),
        request_seconds=_read_seconds(last, "request_timeout", REQUEST_SECONDS),
    )


def _read_seconds(options: Mapping[str, Any], name: str, default: float) -> float:
    value = options.get(name, default)
    with suppress(TypeError, ValueError):
        if 0 < float(value) < inf:
            return float(value)
    raise coordination.ToozError(f"{name} must be a positive number of seconds, got {value!r}")
