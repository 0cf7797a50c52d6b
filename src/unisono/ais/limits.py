"""Resource limits of the AIS services."""

from typing import Final

from unisono._base.ids import SECOND
from unisono._base.limits import CPG_ATOMIC_BYTES_MAX, KIB, MIB

AIS_NAME_BYTES_MAX: Final = 256
"""The maximum length of an object name (SA_MAX_NAME_LENGTH)."""
AIS_POLICY_ENTRIES_MAX: Final = 64
"""The maximum number of entries in a policy or in a list of expected owners."""
AIS_ENTRY_NAMES_BYTES_MAX: Final = 512
"""The maximum combined length of the user, group and label in one policy entry."""
AIS_LIST_PAGE_SIZE: Final = 256
"""The maximum number of objects that one list request examines."""
AIS_OBJECTS_MAX: Final = 4_096
"""The default cluster-wide limit on objects of each kind. Quotas are configurable."""
AIS_OBJECTS_PER_USER_MAX: Final = 256
AIS_ROOT_QUOTA_FACTOR: Final = 4
"""The factor by which root's quotas exceed those of other users."""
AIS_BYTES_MAX: Final = 1024 * MIB
"""The default limit on the total size of checkpoints, queues and retained events."""
AIS_BYTES_PER_USER_MAX: Final = 64 * MIB
AIS_RETAINED_EVENTS_MAX: Final = 16_384
AIS_RETAINED_EVENTS_PER_USER_MAX: Final = 1_000
AIS_LOCKS_MAX: Final = 16_384
"""The default limit on held, orphaned and waiting locks (SA_LCK_MAX_NUM_LOCKS)."""
AIS_LOCKS_PER_USER_MAX: Final = 1_024
AIS_DEADLOCK_STEPS_MAX: Final = 10_000
"""The number of locks after which deadlock detection gives up and lets the request wait."""
AIS_CONNECTIONS_MAX: Final = 8_192
AIS_CONNECTIONS_PER_USER_MAX: Final = 256
"""The default limit on one user's connections, summed over all nodes."""
AIS_HANDLES_PER_CONNECTION_MAX: Final = 1_024
AIS_REQUESTS_PER_CONNECTION_MAX: Final = 256
"""The maximum number of pending requests and unacknowledged responses per connection."""
AIS_REQUEST_WINDOW: Final = AIS_REQUESTS_PER_CONNECTION_MAX // 2
"""The client library's request window. It leaves room for requests that block."""
AIS_LOST_CONNECTIONS_MAX: Final = 1_024
AIS_LOST_CONNECTION_TTL_NS: Final = 60 * SECOND
"""How long the responses of a lost connection are kept for its client to query."""
AIS_LEASE_SECONDS: Final = 8
"""The shortest default for the lease of a client that uses locks."""
AIS_LEASE_SECONDS_MAX: Final = 3_600
AIS_GRACE_SECONDS: Final = 600
"""The default time for which objects count as open after their holder has lost its daemon."""
AIS_SECTION_BYTES_MAX: Final = 512 * KIB
"""The maximum size of a section and of one read, chosen to fit in one message."""
AIS_SECTIONS_MAX: Final = 65_536
"""The maximum number of sections in a checkpoint."""
AIS_EVENT_BYTES_MAX: Final = 64 * KIB
"""The maximum size of an event's data (SA_EVT_MAX_EVENT_SIZE_ID)."""
AIS_PATTERNS_MAX: Final = 10
"""The maximum number of patterns, filters, sender entries or audience entries."""
AIS_PATTERN_BYTES_MAX: Final = 255
AIS_RETENTION_NS_MAX: Final = 100_000 * SECOND
"""The maximum retention time of an event: a little over a day, as in OpenSAF."""
AIS_SUBSCRIPTIONS_PER_HANDLE_MAX: Final = 16
"""The subscription limit per handle. Each may have to be compared with every retained event."""
AIS_DELIVERY_QUEUE_EVENTS_MAX: Final = 1_000
"""The maximum number of undelivered events per client (event.delivery_queue_size in OpenAIS)."""
AIS_EVENT_BYTES_WAITING_MAX: Final = 64 * MIB
"""The maximum size of one user's undelivered events on a node. Further events are dropped."""
AIS_EVENT_OVERHEAD_BYTES: Final = 512
"""The memory overhead charged for each undelivered event."""
AIS_NOTIFICATIONS_UNREAD_MAX: Final = 1_000
"""The maximum number of unread notifications of one kind in a client."""
AIS_SECTION_OVERHEAD_BYTES: Final = 128
"""The memory overhead reserved for each section that a checkpoint may contain."""
AIS_MESSAGE_BYTES_MAX: Final = 512 * KIB
"""The maximum message or reply size (SA_MSG_MAX_MESSAGE_SIZE_ID, SA_MSG_MAX_REPLY_SIZE_ID)."""
AIS_MESSAGES_MAX: Final = 262_144
AIS_MESSAGES_PER_USER_MAX: Final = 16_384
"""The default limit on queued messages per sending user, so that a flooder is rejected first."""
AIS_TURN_LENGTH: Final = 16
"""The number of one user's messages or events after which other waiting users get a turn."""
AIS_ROUND_USERS_MAX: Final = 1_024
"""The maximum number of users whose turns a queue tracks."""
AIS_AREA_BYTES_MAX: Final = 4 * MIB
"""The maximum size of one priority area (SA_MSG_MAX_PRIORITY_AREA_SIZE_ID)."""
AIS_QUEUES_PER_GROUP_MAX: Final = 256
"""The maximum number of queues in a group (SA_MSG_MAX_NUM_QUEUES_PER_GROUP_ID)."""
AIS_BOOT_TIME_WAIT_NS: Final = SECOND
"""How long a new membership view waits for its nodes to report their start times."""
AIS_TIMERS_MAX: Final = 4_096
"""The maximum number of timers in one process."""
AIS_REQUEST_BYTES_MAX: Final = CPG_ATOMIC_BYTES_MAX - KIB
"""The maximum size of a request, which must fit in one group message."""
AIS_ITEMS_MAX: Final = 65_536
"""The maximum length of any list in a message. Those in requests have lower bounds."""
AIS_FAULTS_MAX: Final = 16
"""The maximum number of internal errors that are buffered until they are logged."""
AIS_AUDIT_LINES_MAX: Final = 100
"""The maximum number of audit lines per user in LOG_WINDOW_SECONDS. The rest are only counted."""
AIS_AUDIT_USERS_MAX: Final = 1_024
"""The maximum number of users whose audit lines are rate-limited separately."""
AIS_AUDIT_OBJECTS_MAX: Final = 4_096
"""The maximum number of objects whose suppressed denials are counted separately."""
AIS_HANDLES_MAX: Final = 65_536
AIS_HANDLES_PER_USER_MAX: Final = 4_096
"""The default limit on a user's handles. Subscriptions count too, since each costs matching time.
"""
AIS_FANOUT_THRESHOLD: Final = 16
"""The number of subscriptions, group members or locks above which a request is expensive."""
AIS_COMPARISON_BYTES: Final = 256
"""The batch weight of one comparison, chosen so that a batch takes about 30 ms at most."""
AIS_LISTENER_COMPARISONS: Final = 64
"""The least weight of a new subscription or tracker. The rest of its batch is weighed without it,
so this admits only 16 to a batch."""
AIS_RUN_REQUEST_BYTES_MIN: Final = 64
"""The least weight of a request in a run, which may take only six bytes, for each listener."""
AIS_PADDING_BYTES_PER_COMPARISON: Final = 8 * KIB
"""The amount of zero padding in a section write that costs as much as one comparison."""
AIS_PADDING_BYTES_MAX: Final = 4 * MIB
"""The maximum zero padding in a run of writes. A run with more is split into single requests."""
AIS_RESPONSE_BYTES_EXEMPT: Final = 64
"""The size up to which a response is exempt from the quota, because accounting is too slow."""
AIS_RESPONSE_BYTES_MAX: Final = 512 * MIB
AIS_RESPONSE_BYTES_PER_USER_MAX: Final = 16 * MIB
"""The default limit on the size of one user's unacknowledged responses."""
AIS_PARTS_MAX: Final = 1_024
"""The maximum number of parts in a write, ranges in a read or sections in a query."""
AIS_BATCH_BYTES_MAX: Final = 256 * KIB
"""The maximum weight of one batch of operations, and of one user's queries per TICK."""
AIS_DEADLINES_MAX: Final = AIS_BATCH_BYTES_MAX // AIS_COMPARISON_BYTES
"""How many deadlines pass in one step of an operation. Changing it needs a new format level."""
AIS_QUERY_OVERHEAD_BYTES: Final = KIB
"""The weight added to each query response to account for its typical processing time."""
AIS_QUERY_BUDGET_SECONDS: Final = 0.03
"""The time budget for one user's queries per TICK. Some short responses are slow to compute."""
AIS_RUN_BYTES_MAX: Final = 64 * KIB
"""The maximum size of a run of requests that the daemon processes as one operation."""
AIS_QUEUED_BYTES_PER_USER_MAX: Final = 4 * MIB
"""The size of a user's queued requests above which the daemon stops reading from its clients."""
AIS_UNREAD_BYTES_SLOW: Final = MIB
"""The amount of unread output above which a client's requests are held back."""
AIS_UNREAD_BYTES_MAX: Final = 32 * MIB
"""The amount of unread output above which a client is disconnected."""
AIS_UNREAD_BYTES_PER_USER_MAX: Final = 128 * MIB
"""The amount of unread output per user and node above which slow clients are disconnected."""
AIS_OPERATION_OVERHEAD_BYTES: Final = 256
"""The overhead charged per request, in memory and in a batch. The cheapest take about 30 µs."""
AIS_INVALID_HANDLES_MAX: Final = 1_000
"""The number of invalid handles after which a client is disconnected for probing."""
AIS_DEFERRED_OUTPUTS_MAX: Final = 16_384
"""The number of outputs that a daemon keeps while it catches up. Beyond that, events are lost."""
AIS_COMPARE_SECONDS: Final = 10.0
"""The interval between cluster-wide comparisons of a part of the state."""
AIS_DIVERGENCES_MAX: Final = 3
"""The number of state transfers after divergence that a daemon attempts before it exits."""
AIS_COMPARED_BYTES: Final = 128 * KIB
"""The amount of state hashed per comparison (a few milliseconds), unless one object is larger."""
