"""Resource limits of the command-line tools."""

from typing import Final

from unisono._base.limits import KIB

METRICS_ASK_SECONDS_MIN: Final = 0.1
"""The daemon is asked no more often, however many scrape: they share the last answer."""
METRICS_ANSWER_SECONDS_MAX: Final = 2
"""A daemon that has not answered by then counts as down."""
HTTP_REQUESTS_MAX: Final = 8
"""At once, of a command that serves HTTP; one more ends the oldest: silence blocks nobody."""
HTTP_REQUEST_BYTES_MAX: Final = 8 * KIB
"""Largest head of a request."""
HTTP_REQUEST_SECONDS_MAX: Final = 5
"""From the connection to the last byte of the answer; above METRICS_ANSWER_SECONDS_MAX."""
WATCH_EVENTS_MAX: Final = 200
"""Changes that `unisono view` and `unisono status --watch` remember; the oldest are forgotten."""
WATCH_GROUPS_MAX: Final = 100
"""Groups that they show, and processes of each; how many there are is told."""
WATCH_ANSWER_SECONDS_MAX: Final = 5
"""A daemon that has not answered them by then is shown as silent; it reads no client while members
agree on a ring, which takes as long as `token` and `consensus`."""
