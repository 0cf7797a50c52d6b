"""Resource limits of the AIS services."""

from typing import Final

from unisono._base.ids import SECOND
from unisono._base.limits import CPG_ATOMIC_BYTES_MAX, KIB, MIB

AIS_NAME_BYTES_MAX: Final = 256
"""SA_MAX_NAME_LENGTH."""
AIS_POLICY_ENTRIES_MAX: Final = 64
"""Lines of one policy, or of one demand on an owner."""
AIS_ENTRY_NAMES_BYTES_MAX: Final = 512
"""Of the user, group and label that one such line names together."""
AIS_LISTED_MAX: Final = 256
"""Objects that one request for a list looks at."""
AIS_OBJECTS_MAX: Final = 4_096
"""Objects of one kind; this and what follows can be changed for a cluster."""
AIS_OBJECTS_PER_USER_MAX: Final = 256
AIS_ROOT_SHARE: Final = 4
"""Root may have so many times as much of everything as another user."""
AIS_BYTES_MAX: Final = 1024 * MIB
"""Of all checkpoints, queues and retained events, on every node."""
AIS_BYTES_PER_USER_MAX: Final = 64 * MIB
AIS_RETAINED_EVENTS_MAX: Final = 16_384
AIS_RETAINED_EVENTS_PER_USER_MAX: Final = 1_000
AIS_LOCKS_MAX: Final = 16_384
"""Held, orphaned and waiting (SA_LCK_MAX_NUM_LOCKS)."""
AIS_LOCKS_PER_USER_MAX: Final = 1_024
AIS_DEADLOCK_STEPS_MAX: Final = 10_000
"""Locks looked at before a request waits; beyond it the request waits without more ado."""
AIS_CONNECTIONS_MAX: Final = 8_192
AIS_CONNECTIONS_PER_USER_MAX: Final = 256
"""On all nodes together."""
AIS_OPENINGS_PER_CONNECTION_MAX: Final = 1_024
AIS_REQUESTS_PER_CONNECTION_MAX: Final = 256
"""Requests of one connection that are unanswered, or whose answers it has not confirmed."""
AIS_REQUESTS_AT_ONCE: Final = AIS_REQUESTS_PER_CONNECTION_MAX // 2
"""Those of a program that uses the library; besides them some may wait for locks or messages."""
AIS_FORMER_CONNECTIONS_MAX: Final = 1_024
AIS_FORMER_NS: Final = 60 * SECOND
"""Connections that ended with their daemon, and how long their answers are kept: programs come
back, and ask what became of their last requests."""
AIS_SECTION_BYTES_MAX: Final = 512 * KIB
"""Of one section of a checkpoint, and of all that one request reads: fits one message."""
AIS_SECTIONS_MAX: Final = 65_536
"""Of one checkpoint."""
AIS_EVENT_BYTES_MAX: Final = 64 * KIB
"""Data of one event (SA_EVT_MAX_EVENT_SIZE_ID)."""
AIS_PATTERNS_MAX: Final = 10
"""Patterns of an event, filters of a subscription, and entries about its senders or receivers."""
AIS_PATTERN_BYTES_MAX: Final = 255
AIS_RETENTION_NS_MAX: Final = 100_000 * SECOND
"""How long an event may be kept: a day and some hours, as in OpenSAF."""
AIS_SUBSCRIPTIONS_PER_OPENING_MAX: Final = 16
"""Each may have to be compared with every retained event."""
AIS_DELIVERY_QUEUE_EVENTS_MAX: Final = 1_000
"""Events that wait for one program; OpenAIS: event.delivery_queue_size."""
AIS_EVENT_BYTES_WAITING_MAX: Final = 64 * MIB
"""Of events that wait for all programs of one user on a node; beyond it his events are lost."""
AIS_EVENTS_ENCODED_MAX: Final = 512
"""Small events that stay encoded for the next program that is told of them."""
AIS_EVENT_BYTES_SMALL: Final = KIB
"""What these may have as data."""
AIS_EVENT_OVERHEAD_BYTES: Final = 512
"""What a waiting event takes besides its contents."""
AIS_NOTICES_UNREAD_MAX: Final = 1_000
"""Notices of one kind that a program has been told and has not looked at."""
AIS_SECTION_OVERHEAD_BYTES: Final = 128
"""What a section takes besides its data: reserved for as many as the checkpoint may have."""
AIS_MESSAGE_BYTES_MAX: Final = 512 * KIB
"""Of a message or a reply (SA_MSG_MAX_MESSAGE_SIZE_ID, SA_MSG_MAX_REPLY_SIZE_ID)."""
AIS_MESSAGES_MAX: Final = 262_144
AIS_MESSAGES_PER_USER_MAX: Final = 16_384
"""In all queues, by the user who sent them: who floods others is refused first."""
AIS_AREA_BYTES_MAX: Final = 4 * MIB
"""Of one priority in one queue (SA_MSG_MAX_PRIORITY_AREA_SIZE_ID)."""
AIS_QUEUES_PER_GROUP_MAX: Final = 256
"""SA_MSG_MAX_NUM_QUEUES_PER_GROUP_ID."""
AIS_NODE_FACTS_NS_MAX: Final = SECOND
"""How long a new membership waits for what its nodes say of themselves."""
AIS_TIMERS_MAX: Final = 4_096
"""Of one program."""
AIS_REQUEST_BYTES_MAX: Final = CPG_ATOMIC_BYTES_MAX - KIB
"""Of one request; it travels in one message."""
AIS_FAULTS_MAX: Final = 16
"""Errors in the services that are remembered until they are logged."""
AIS_AUDIT_LINES_MAX: Final = 100
"""Lines of one user in the audit log within LOG_WINDOW_SECONDS; the others are counted."""
AIS_AUDIT_USERS_MAX: Final = 1_024
"""Users whose lines are counted apart."""
AIS_AUDIT_OBJECTS_MAX: Final = 4_096
"""Objects whose denials are counted apart."""
AIS_OPENINGS_MAX: Final = 65_536
AIS_OPENINGS_PER_USER_MAX: Final = 4_096
"""Subscriptions included: each event is compared with all of its channel."""
AIS_CROWD: Final = 16
"""Subscriptions to a channel, queues in a group or waiting locks above which a request costs much
time."""
AIS_COMPARISON_BYTES: Final = 256
"""What each of them counts in a batch, so that no batch takes much longer than 30 milliseconds."""
AIS_FILLED_BYTES: Final = 8 * KIB
"""Zeros before what is written into a section that take all nodes as long as one comparison."""
AIS_FILLED_BYTES_MAX: Final = 4 * MIB
"""The same of requests that are written together; with more each is written alone."""
AIS_ANSWER_BYTES_FREE: Final = 64
"""An answer up to this size does not count: to count it takes longer than to write a section."""
AIS_ANSWER_BYTES_MAX: Final = 512 * MIB
AIS_ANSWER_BYTES_PER_USER_MAX: Final = 16 * MIB
"""Of answers that are kept until the programs have them."""
AIS_PARTS_MAX: Final = 1_024
"""Parts of one write, ranges of one read, sections of one question."""
AIS_BATCH_BYTES_MAX: Final = 256 * KIB
"""Of operations that a daemon writes at once; each user has a turn in every batch. Also of
the answers to one user's programs for which it looks at the state at once."""
AIS_QUESTION_BYTES: Final = KIB
"""What each of those answers counts besides its own bytes, for the time that most take."""
AIS_TURN_SECONDS: Final = 0.03
"""How long they may take, since others wait meanwhile: some answers are short and take long."""
AIS_RUN_BYTES_MAX: Final = 64 * KIB
"""Of requests that go through the daemon together."""
AIS_QUEUED_BYTES_PER_USER_MAX: Final = 4 * MIB
"""Requests of one user that wait for their turn; beyond it his programs are not read."""
AIS_UNREAD_BYTES_SLOW: Final = MIB
"""Unread output of one program above which its requests have to wait."""
AIS_UNREAD_BYTES_MAX: Final = 32 * MIB
"""The same above which it is disconnected."""
AIS_UNREAD_BYTES_PER_USER_MAX: Final = 128 * MIB
"""Of all programs of one user on a node; beyond it those that are slow are disconnected."""
AIS_OPERATION_OVERHEAD_BYTES: Final = 256
"""What a request takes while it waits, besides its contents, and counts in a batch: the smallest
ones take all nodes some 30 microseconds."""
AIS_STRANGER_SECONDS: Final = 1.0
"""How long members of the daemons' group may take to prove that they belong there; half of it with
each change of the group meanwhile."""
AIS_GUESSES_MAX: Final = 1_000
"""Requests of one connection with handles that it does not have: whoever goes on looks for those of
others, and is disconnected."""
AIS_COMPARE_SECONDS: Final = 10.0
"""Between two comparisons of parts of the state by all nodes."""
AIS_DIFFERENCES_MAX: Final = 3
"""How often a daemon copies the state again because its own was wrong; then it ends."""
AIS_COMPARED_BYTES: Final = 128 * KIB
"""Size of a part, unless one object is larger: some milliseconds on each node."""
AIS_NONCES_MAX: Final = 4
"""Of one member of the daemons' group while they prove themselves: its own, and some that it sent
before it lost the ring's daemon. Each makes all prove themselves again."""
