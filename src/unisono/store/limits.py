"""Resource limits of replicated objects."""

from typing import Final

from unisono._base.limits import CPG_ATOMIC_BYTES_MAX, KIB, MIB

# -- replicated objects ----------------------------------------------------------------------------
PLAIN_DEPTH_MAX: Final = 32
"""Maximum nesting depth of containers in a value or an object."""
KEY_DEPTH_MAX: Final = 16
"""Maximum nesting depth of tuples in a key."""
OPERATION_BYTES_MAX: Final = CPG_ATOMIC_BYTES_MAX - 4 * KIB
"""Maximum size of `Write.runs` and `Read.arguments`, which leaves room for the other fields."""
CLIENT_ITEMS_PER_BATCH_MAX: Final = 65_536
"""Maximum number of list items, dict keys and dict values in a remote client's batch."""
CLIENT_SCANNED_BYTES_MAX: Final = 8 * MIB
"""Maximum total size of the containers in such a batch. Nested ones count at every level."""
PROBES_PER_KEY_MAX: Final = 24
"""Maximum average number of hash collisions per key of a dict. Regular patterns cause up to 15."""
IMAGE_RECORD_BYTES: Final = 256 * KIB
"""Size above which a page of a table, and thus a snapshot record, is split."""
COMMANDS_PER_BATCH_MAX: Final = 512
"""Maximum number of commands in one batch."""
BATCH_BYTES: Final = 64 * KIB
"""Argument size above which a batch accepts no more commands."""
STRING_DISCOUNT: Final = 4
"""How much less a string or bytes argument counts than a container, which takes longer to run."""
DICT_ENTRY_BYTES: Final = 16
"""What each entry of a dict argument counts besides its size, since it may be a key to write."""
BATCHES_IN_FLIGHT_MAX: Final = 4
"""Maximum number of batches in flight per replica. More would only make each batch smaller."""
COMMANDS_WAITING_MAX: Final = 100_000
"""Maximum number of queued commands per replica. Further commands are rejected."""

# -- locks -----------------------------------------------------------------------------------------
LOCK_VALUE_BYTES_MAX: Final = 2 * KIB
PERMITS_MAX: Final = 2**31
LOCK_PAGE_ROWS: Final = 256
"""Number of locks that one query returns."""
LOCK_PAGE_BYTES: Final = 256 * KIB
"""Size of their holders' tickets at which the page ends early."""
HOLDERS_LISTED_MAX: Final = 4_096
PARTIES_REMEMBERED_MAX: Final = 50_000
"""Number of parties that have passed a barrier without confirming it. The oldest is discarded."""
REMOTE_LEASE_SECONDS_MAX: Final = 300.0
"""Maximum lease plus grace period of a remote client, since the longest sets the lock delay."""
REMOTE_LOCK_BYTES_MAX: Final = 8 * MIB
"""Maximum size of one client's tickets: about 20,000."""
REMOTE_LOCK_BYTES_TOTAL_MAX: Final = 64 * MIB
"""It also bounds the work of a command that grants or breaks many shared tickets at once."""
REMOTE_LOCK_BYTES_MODEST: Final = 8 * KIB
"""Size of its tickets up to which a remote client may use the second half of that total."""

QUOTA_BYTES: Final = 1_024 * MIB
"""The default for the memory that all objects of a cluster may occupy on each member."""
QUOTA_BYTES_MIN: Final = MIB
QUOTA_BYTES_MAX: Final = 2**50
REVOCATIONS_MAX: Final = 4_096
REVOCATION_BYTES_MAX: Final = 320
"""A common name of any 64 characters, a colon and a 20-byte serial number in hexadecimal fit."""
EXPIRIES_MAX: Final = 1_024
"""The number of client names for which the cluster remembers when their credentials expire."""
EXPIRY_WARNING_SECONDS: Final = 30 * 86_400
KNOWN_KEYS_MAX: Final = 256
"""The number of cluster keys that a restore recognises. Each rotation adds one."""
TABLE_BYTES_MIN: Final = 2 * MIB
"""What results, lock requests and watch histories may each take, however full the members are."""
OBJECT_BYTES: Final = 768
"""What an empty object counts against the quota besides its name, which is stored twice."""
CLOCK_BYTES: Final = 8 * KIB
"""What an object counts in addition while it has its own clock, since it cannot be packed."""
SCHEDULE_BYTES: Final = 256
"""What it counts instead while its timers follow the store's clock."""
PACKED_BYTES_MAX: Final = 16 * KIB
"""Size up to which an idle object is kept in encoded form."""
UNPACKED_OBJECTS_MAX: Final = 1_024
"""Number of such objects that are kept ready for use. Each takes about 6 KiB more."""
OBJECT_PAGE_ROWS: Final = 500
FREED_BYTES_PER_TURN: Final = 32 * KIB
"""Memory that an entry may free, about 300 keys, before the next waits for the event loop."""
ADDED_BYTES_PER_TURN: Final = 384 * KIB
"""The same for memory that it adds, which is more than a batch of single writes does."""
NAMED_KEYS_PER_TURN: Final = 512
"""The same for the keys of its updates and transactions, which need not add any memory."""
RESULT_BYTES_MAX: Final = 32 * MIB
"""Size of the uncollected results that an object keeps. The oldest are discarded."""
VALUES_IN_FLIGHT_MAX: Final = RESULT_BYTES_MAX // MIB
"""Number of a client's unanswered commands that return a stored value, so that all results fit."""
VALUES_PER_BATCH_MAX: Final = VALUES_IN_FLIGHT_MAX // BATCHES_IN_FLIGHT_MAX

# -- Dict ------------------------------------------------------------------------------------------
KEY_BYTES_MAX: Final = 4 * KIB
KEYS_PER_PAGE_MAX: Final = 1_000
KEY_PAGE_BYTES: Final = 256 * KIB
"""Size at which a page of a scan or a watch ends. The item that reaches it is included."""
KEYS_PER_COMMAND_MAX: Final = 10_000
"""Maximum number of keys in an update or a transaction, which then takes 100 ms or more."""
KEYS_PER_STEP_MAX: Final = 2_000
"""Number of keys that a small log entry may remove, in about 10 ms, and that a lease may have."""
TIMERS_PER_STEP_MAX: Final = 500
"""Number of timers that one log entry may start, and that may run out in it."""
KEYS_PER_BATCH_MAX: Final = (
    KEYS_PER_COMMAND_MAX + 2 * KEYS_PER_STEP_MAX + 3 * BATCH_BYTES // (2 * DICT_ENTRY_BYTES)
)
"""More than a well-formed batch can name. A key with an expiry takes two entries, and counts 3."""
OBJECTS_PER_TRANSACTION_MAX: Final = 100
PREFIXES_PER_TRANSACTION_MAX: Final = 100
CLAIMS_PER_TICKET_MAX: Final = OBJECTS_PER_TRANSACTION_MAX
"""Number of reads by which a refused transaction waits in line. More become whole objects."""
CLAIMS_MAX: Final = 16_384
"""Number of the claims of all transactions that wait in line: enough for 5,000 with one key."""
TURN_SECONDS_MIN: Final = 1
"""How long others wait for a transaction whose turn has come, besides twice its longest run."""
TURN_SECONDS_MAX: Final = 30
TTL_SECONDS_MAX: Final = 100 * 365 * 24 * 3600
WATCH_HISTORY_BYTES_MAX: Final = 4 * MIB
"""Size of the latest changes that a Dict keeps for watches."""
WATCH_HISTORY_BYTES_MIN: Final = 64 * KIB
"""The least that watches expect it to keep."""
WATCH_HISTORIES_BYTES_MIN: Final = 8 * MIB
"""What all Dicts keep together, besides the quota. It is an eighth of the budget if it is more."""
CLOCK_CHECKPOINT_SECONDS: Final = 300.0
"""How often the progress of long TTLs and leases is logged. A full restart can add this much."""
FIRST_CHECKPOINT_SECONDS: Final = 5.0
"""The first such interval after a restart. It doubles, so that short runs count too."""

# -- remote clients --------------------------------------------------------------------------------
REMOTE_SESSIONS_MAX: Final = 16_384
"""Maximum number of clients with a session. One that only reads needs none."""
WRITES_UNACKNOWLEDGED_MAX: Final = 1_024
"""Number of writes whose results a session keeps. The oldest are discarded."""
SESSION_RESULT_BYTES_MAX: Final = 128 * MIB
"""Size of the results that all sessions keep. Large ones are discarded first."""
SESSIONS_GUARANTEED: Final = 4_096
"""The sessions that one identity may have once half of the session table is in use."""
LEASES_PER_ENTRY_MAX: Final = 1_000
"""Number of leases that one log entry renews or ends."""
GRANTED_LEASES_MAX: Final = 100_000
"""Maximum number of leases that are not sessions."""
NOTICES_MAX: Final = 65_536
"""Number of lost holdings that all leases report. A lease with many then drops its oldest."""
HOLDINGS_PER_STEP_MAX: Final = 1_000
"""Number of keys, tickets and reservations of ended leases that one log entry removes."""

# -- Queue -----------------------------------------------------------------------------------------
PRODUCER_PERCENT_MAX: Final = 90
"""The use of the budget from which new jobs are refused."""
CONSUMER_EXTRA_PERCENT: Final = 2
"""The share of the budget by which a client that has reserved a job may go further than others."""
JOB_ATTEMPTS_MAX: Final = 1_000_000
JOB_BACKOFF_SECONDS_MAX: Final = 3_600
"""The pause between two attempts at which the doubling stops."""
JOB_PROMPT_RETURNS_MAX: Final = 3
"""How often an interrupted job returns without a pause, which covers a short rolling restart."""
JOB_INTERRUPTIONS_MAX: Final = 25
"""The interruptions after which a running job is taken for their cause. They span about 8 hours."""
JOB_PRIORITY_MAX: Final = 255
"""The highest priority, as in AMQP."""
JOBS_PER_STEP_MAX: Final = 256
"""Number of jobs that one command reserves or ends one by one, in a few milliseconds."""
JOBS_PER_PURGE_MAX: Final = 1_024
"""Number of jobs that one command deletes together, which takes about as long."""
JOB_BATCH_SECONDS_MAX: Final = 0.1
"""How long `consume` keeps a prefetched job that has not begun, or a finished one to itself."""
QUEUES_PER_WAIT_MAX: Final = 100
JOB_ERROR_BYTES_MAX: Final = 500
RESERVATIONS_PER_LEASE_MAX: Final = 10_000
"""Maximum number of jobs of one queue that a connection has reserved at a time."""
JOB_INLINE_BYTES_MAX: Final = 2 * KIB
"""Size up to which a value accompanies its reservation, so that all fit into `RESULT_BYTES_MAX`."""
JOB_PAGE_ROWS: Final = 256
JOB_PAGE_BYTES: Final = 256 * KIB
"""Size of the values at which a page of jobs ends."""
