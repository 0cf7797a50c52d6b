"""Resource limits of the command-line tools."""

from typing import Final

METRICS_QUERY_INTERVAL_SECONDS: Final = 0.1
"""Minimum interval between status queries. Scrapes within it share the previous result."""
METRICS_TIMEOUT_SECONDS: Final = 2
"""Time after which an unresponsive daemon is reported as down."""
METRICS_MEMBER_TIMEOUT_SECONDS: Final = 4.7
"""The same for a member, which may first wait 2 s for a commit and 2 s for a lagging peer."""
WATCH_EVENTS_MAX: Final = 200
"""Number of recent events that `unisono view` and `unisono status --watch` keep."""
WATCH_GROUPS_MAX: Final = 100
"""Maximum number of groups, and of processes per group, that the live views list."""
WATCH_TIMEOUT_SECONDS: Final = 2
"""Time that the live views wait for the client socket, and then for the status socket."""
