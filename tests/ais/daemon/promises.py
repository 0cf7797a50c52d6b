"""The security guarantees of the AIS services, their mechanisms and their tests.

docs/reference/ais-promises.md is generated from this table. Every test that it names must exist.
"""

import re
from pathlib import Path
from typing import Final, NamedTuple

from tests.ais.daemon.attacks import ATTACKS

TESTS: Final = Path(__file__).parents[2]


class Promise(NamedTuple):
    """A security guarantee."""

    text: str
    method: str
    attacks: tuple[int, ...]
    """The numbers of the relevant attacks in `ATTACKS`."""
    tests: tuple[str, ...] = ()
    """References to further tests."""


PROMISES: Final = (
    Promise(
        "A client cannot impersonate another: everything that a client receives identifies its "
        "sender.",
        "The kernel identifies the peer of every connection and the writer of every message. "
        "The local daemon attaches this identity to each request, and other nodes accept it "
        "only from that node. Names that a client claims for itself are kept separate.",
        (12, 13, 22, 23, 30, 31, 32, 33, 34, 35, 36, 37, 39, 40, 41),
        (
            "ais/client: test_event_carries_verified_sender",
            "ais/client: test_reply_carries_verified_sender",
            "ais/client: test_lock_holder_learns_who_is_waiting",
        ),
    ),
    Promise(
        "A client receives only what it is permitted to receive.",
        "Every object has a policy, which by default admits only the creator's user and group. "
        "It also covers retained data, and narrowing it closes the affected handles.",
        (2, 9, 14, 15, 20, 21),
        ("ais/services: test_d_evt_5_...",),
    ),
    Promise(
        "Access to the services is configured centrally and requires no changes to clients.",
        "`ais.admit` lists users, groups and nodes. Any other client is rejected before "
        "anything is read from it.",
        (1, 43, 44),
    ),
    Promise(
        "Only the cluster determines its membership.",
        "Clients can query the membership but not change it. A client talks only to a daemon "
        "run by root, by its own user or by a user that root has designated. A node reports "
        "only on itself.",
        (38, 39),
        (
            "ais/services: test_d_clm_2_...",
            "ais/daemon: test_node_cannot_release_clients_of_another_node",
        ),
    ),
    Promise(
        "By default, a checkpoint is accessible only with its creator's effective user and group.",
        "The default policy and the creator's `policy`. Permissions are checked on open, and the "
        "open flags on every request.",
        (2, 3, 4, 5, 6, 7),
        (
            "ais/client: test_foreign_checkpoint_is_denied_with_reason",
            "system/examples: test_session_table...",
        ),
    ),
    Promise(
        "A client never uses another user's object unless it, or the configuration, says so.",
        "Every use of a name checks the owner against the caller's credentials, `expect` or the "
        "namespace. A stated policy must equal the object's. A handle reattaches only to the "
        "incarnation that it opened.",
        (8,),
        (
            "ais/services: test_every_use_of_a_name_checks_the_owner",
            "ais/services: test_stated_policy_must_equal_that_of_the_object",
            "ais/services: test_reattaching_neither_creates_nor_finds_another_object",
            "ais/client: test_standard_functions_refuse_a_squatted_name",
        ),
    ),
    Promise(
        "An event identifies its publisher. Publishing and receiving can be restricted, and a "
        "subscriber can filter by publisher.",
        "SEND and RECEIVE in the channel's policy, a subscription's `senders` and an event's "
        "`audience`.",
        (11, 12, 13, 14, 15, 16, 17, 18, 19),
        ("ais/services: test_d_evt_5_...", "system/examples: test_alarms..."),
    ),
    Promise(
        "A message identifies its sender, so a server can authorize by sender, object and "
        "operation. Sending and reading can be restricted.",
        "SEND and RECEIVE in the queue's policy, and `Message.sender`. Only the receiver of a "
        "message can reply to it.",
        (20, 21, 22, 23, 24, 25),
        (
            "ais/client: test_server_can_authorize_by_verified_sender",
            "ais/client: test_reply_carries_verified_sender",
        ),
    ),
    Promise(
        "A client cannot deprive others of their locks, timers or access to the services.",
        "Locks belong to a connection and timers to a process. Quotas are per user, and users "
        "are served round robin. Each user gets only a share of another user's queue or "
        "checkpoint, of a cluster-wide limit and of a daemon's time. A user that exceeds its "
        "share of time is not read while others are waiting, and the log names it. Every field of "
        "a request has a maximum length, which is checked before it is decoded. An internal error "
        "while serving a connection closes only that connection. Sections that expire together "
        "are removed in steps, between which leases are renewed.",
        (26, 27, 28, 29, 43, 44, 45, 50),
        (
            "ais/services: test_flooding_guests...",
            "ais/services: test_users_together_cannot_exhaust_a_cluster_wide_limit",
            "ais/services: test_one_operation_expires_a_bounded_number_of_sections",
            "ais/daemon: test_every_stage_is_charged_to_the_user",
            "ais/daemon: test_user_in_debt_is_not_read_and_not_timed_out",
            "ais/wire: test_every_field_of_a_request_has_its_real_bound",
            "system/listeners: test_exception_closes_only_its_connection",
        ),
    ),
)


def find_tests(reference: int | str) -> list[str]:
    """Resolve an attack number or test reference to `directory: name` strings.

    Raises:
        LookupError: If no test matches.
    """
    wanted = ATTACKS[reference][1] if isinstance(reference, int) else reference
    folder, name = wanted.split(": ")
    pattern = re.compile(rf"def ({re.escape(name.removesuffix('...'))}\w*)\(")
    found = {
        f"{folder}: {item}"
        for path in sorted((TESTS / folder).glob("test_*.py"))
        for item in pattern.findall(path.read_text())
    }
    if not found:
        raise LookupError(f"no test matches {wanted}")
    return sorted(found)
