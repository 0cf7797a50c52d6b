"""The numbered attacks that the AIS services withstand, and the tests that show it.

`ATTACKS` maps each number to a description and a `directory: test` reference, in which a trailing
`...` marks a name prefix. Attacks 46 and 47 concern ring messages and a service that do not exist.
"""

ATTACKS = {
    1: ("connect without being admitted", "ais/daemon: test_at_01_..."),
    2: (
        "open another user's checkpoint",
        "ais/daemon: test_access_to_foreign_objects_is_denied_and_audited",
    ),
    3: ("open it as the same user with another group", "ais/daemon: test_at_03_..."),
    4: ("write through a read-only handle", "ais/daemon: test_at_04_..."),
    5: ("guess handles", "ais/daemon: test_at_05_..."),
    6: (
        "write beyond a section",
        "ais/daemon: test_malformed_or_out_of_range_requests_are_rejected",
    ),
    7: (
        "unlink or expire another user's checkpoint",
        "ais/daemon: test_access_to_foreign_objects_is_denied_and_audited",
    ),
    8: ("squat on a name", "ais/services: test_squatted_name_is_refused..."),
    9: ("discover hidden names", "ais/daemon: test_hidden_names..."),
    10: (
        "forge audit lines through names",
        "ais/daemon: test_object_names_cannot_forge_audit_lines",
    ),
    11: (
        "publish on another user's channel",
        "ais/daemon: test_access_to_foreign_objects_is_denied_and_audited",
    ),
    12: ("claim another identity", "ais/daemon: test_at_12_..."),
    13: ("forge an event's time or publisher", "ais/daemon: test_at_12_..."),
    14: (
        "subscribe to another user's channel",
        "ais/daemon: test_access_to_foreign_objects_is_denied_and_audited",
    ),
    15: (
        "keep access after a policy is narrowed",
        "ais/daemon: test_narrowed_policy_stops_event_delivery",
    ),
    16: ("clear another user's events", "ais/daemon: test_only_publisher_can_clear_retained_event"),
    17: ("flood subscribers with unwanted events", "ais/daemon: test_at_17_..."),
    18: (
        "send filters with false lengths",
        "ais/daemon: test_malformed_or_out_of_range_requests_are_rejected",
    ),
    19: (
        "open a channel very many times",
        "ais/daemon: test_only_publisher_can_clear_retained_event",
    ),
    20: (
        "read another user's closed queue",
        "ais/daemon: test_access_to_foreign_objects_is_denied_and_audited",
    ),
    21: (
        "take messages from another connection's queue",
        "ais/daemon: test_access_to_foreign_objects_is_denied_and_audited",
    ),
    22: (
        "reply to another client's message",
        "ais/daemon: test_access_to_foreign_objects_is_denied_and_audited",
    ),
    23: ("reply twice", "ais/daemon: test_duplicate_or_foreign_reply_is_rejected"),
    24: (
        "add queues to another user's group",
        "ais/daemon: test_access_to_foreign_objects_is_denied_and_audited",
    ),
    25: (
        "send with an invalid priority",
        "ais/daemon: test_malformed_or_out_of_range_requests_are_rejected",
    ),
    26: (
        "release another connection's lock",
        "ais/daemon: test_access_to_foreign_objects_is_denied_and_audited",
    ),
    27: ("hold a lock forever", "ais/daemon: test_at_27_..."),
    28: (
        "purge another user's locks",
        "ais/daemon: test_access_to_foreign_objects_is_denied_and_audited",
    ),
    29: ("cancel another process's timer", "ais/services: test_d_tmr_1_..."),
    30: ("send through a setuid program", "ais/daemon: test_at_30_..."),
    31: ("forge socket credentials", "ais/daemon: test_at_31_..."),
    32: ("use another user's connection", "ais/daemon: test_at_32_..."),
    33: ("use the connection of an exited process", "ais/daemon: test_at_33_..."),
    34: ("become root in a user namespace", "ais/daemon: test_at_34_..."),
    35: ("connect as an unmapped user", "ais/daemon: test_at_35_..."),
    36: ("be root in another container", "ais/daemon: test_at_36_..."),
    37: ("share a user ID with another node's user", "ais/daemon: test_at_37_user..."),
    38: ("impersonate the daemon", "ais/client: test_client_rejects_daemon_run_by_another_user"),
    39: ("send operations for another node's clients", "ais/daemon: test_at_39_..."),
    40: ("be root on an untrusted node", "ais/daemon: test_at_40_..."),
    41: ("bypass the local daemon's checks", "ais/daemon: test_at_41_..."),
    42: ("send a corrupt snapshot", "ais/services: test_dist_5_..."),
    43: ("open many silent connections", "ais/daemon: test_at_43_..."),
    44: ("flood the ring with writes", "ais/daemon: test_at_44_..."),
    45: (
        "hide an audit record in a flood",
        "ais/daemon: test_denial_hidden_in_flood_is_still_audited",
    ),
    48: (
        "join a group as another process",
        "engine/services: test_join_with_foreign_pid_is_rejected",
    ),
    49: (
        "grant oneself access to the ring daemon",
        "engine/services: test_privileged_key_requires_admin_role",
    ),
    50: ("send random requests", "ais/daemon: test_at_50_..."),
}
