"""Resource limits and timeouts of the fencing daemon."""

from typing import Final

from unisono._base.limits import NODES_MAX

# -- Single host -----------------------------------------------------------------------------------
FENCING_SECTION_DEPTH_MAX: Final = 16
"""Maximum nesting depth of sections in fence_virt.conf. A valid file needs three levels."""
FENCING_KEYS_MAX: Final = 1_024
"""Maximum number of per-VM keys. A request may have to be verified against all of them."""
FENCING_REQUESTS_MAX: Final = 4_096
"""Upper bound for the `requests_max` and `source_requests_max` settings."""
FENCING_SOURCES_MAX: Final = 4_096
"""Maximum number of source addresses to track. The least recently seen one is evicted first."""
FENCING_RESERVE_HASH_RATE: Final = 2_000
"""Signature checks per second shared by all sources that have exceeded their rate limit.

This reserve (about 3% of a CPU) lets an agent through even while an attacker spoofs its address.
"""
FENCING_POWER_REPLAY_CACHE_MAX: Final = 100_000
"""Maximum number of power requests in the replay cache (about 10 MB)."""
FENCING_QUERY_REPLAY_CACHE_MAX: Final = 50_000
"""Maximum number of read-only requests in the replay cache. Replaying one is harmless."""
FENCING_CHALLENGES_MAX: Final = 8_192
"""Maximum number of issued challenges that are kept to detect reflection attacks."""
FENCING_DUPLICATE_WINDOW_SECONDS: Final = 5
"""How long after the response a duplicate request, sent from another interface, is ignored."""
FENCING_START_WINDOW_SECONDS: Final = 60
"""The same for `on` and `reboot`, which must not be executed twice. It outlasts their agent."""
FENCING_ADDRESSES_MAX: Final = 16
"""Maximum number of addresses at which the daemon tries to call back one agent."""
FENCING_CONNECT_SECONDS_MAX: Final = 5
"""Timeout for the callback connection to an agent."""
FENCING_HANDSHAKE_SECONDS_MAX: Final = 5
"""Timeout for the whole handshake, regardless of how the agent paces its data."""
FENCING_EVICTION_GRACE_SECONDS: Final = 1
"""Time after which an unauthenticated session may be evicted to make room for a new one."""
FENCING_SEND_SECONDS_MAX: Final = 5
"""Timeout for sending a response to an agent."""
FENCING_AGE_SECONDS_MAX: Final = 15
"""Maximum age of a request at execution. By then its agent has retried or given up."""
FENCING_REQUEST_SECONDS_MAX: Final = 120
"""Timeout for executing a request, so that a hung hypervisor cannot pin the connection."""
FENCING_POWER_SECONDS_MAX: Final = 15
"""Time allowed for a VM to reach the requested power state."""
FENCING_INVENTORY_SECONDS_MAX: Final = 5
"""Time allowed for a hypervisor to list its VMs before it is considered unresponsive."""
FENCING_POWER_OPERATIONS_MAX: Final = 10
"""Maximum number of concurrent stops, and of starts, per libvirt URI. Further ones are queued.

Each needs a connection. Hung starts and queries together must not occupy all of libvirtd's workers,
of which it has 20 by default.
"""
FENCING_SERIAL_GAP_SECONDS_MAX: Final = 1
"""Longest pause within a request on a serial port. A longer one discards the partial request."""
FENCING_MACHINES_MAX: Final = 16_384
"""Maximum number of VMs per daemon. The inventory of a hypervisor with more is rejected."""
FENCING_GONE_MAX: Final = 1_024
"""Number of VMs that no hypervisor lists any more, and for which `off` and `status` still work."""

# -- Cluster mode ----------------------------------------------------------------------------------
FENCING_HOSTS_MAX: Final = NODES_MAX
"""Maximum number of host records. Retired hosts are evicted first."""
FENCING_HOST_MACHINES_MAX: Final = 2_048
"""Maximum number of VMs per host, so that its inventory fits in one message."""
FENCING_TRACKED_REQUESTS_MAX: Final = 1_024
"""Maximum number of requests whose coordinator is recorded; enough for several minutes."""
FENCING_PENDING_QUERIES_MAX: Final = 1_024
"""Maximum number of status queries that may still be followed by a power command."""
FENCING_CONTROL_SECONDS_MAX: Final = 15
"""Timeout for handling one request on the control socket."""
FENCING_CONTROL_CLIENTS_MAX: Final = 64
"""Maximum number of concurrent requests on the control socket. Further ones wait."""
