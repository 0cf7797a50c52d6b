<!-- Written by tools/draw_states.py from unisono.engine.totem.ring; do not edit. -->

| state | input | next state | action |
|---|---|---|---|
| STARTING | interface up | GATHER | `_enter_gather` |
| STARTING | leave due | LEFT | `_enter_left` |
| OPERATIONAL | token lost | GATHER | `_enter_gather` |
| OPERATIONAL | sync timeout | GATHER | `_enter_gather` |
| OPERATIONAL | foreign message | GATHER | `_enter_gather` |
| OPERATIONAL | gather requested | GATHER | `_enter_gather` |
| OPERATIONAL | join received | GATHER | `_gather_on_join` |
| OPERATIONAL | failed to receive | GATHER | `_gather_on_receive_failure` |
| OPERATIONAL | member silent | GATHER | `_gather_without` |
| OPERATIONAL | leave due | LEFT | `_enter_left` |
| GATHER | token lost | GATHER | `_retry_consensus` |
| GATHER | foreign message | GATHER | `_enter_gather` |
| GATHER | join received | GATHER | `_merge_join` |
| GATHER | membership differs | GATHER | `_enter_gather` |
| GATHER | consensus reached | COMMIT | `_enter_commit` |
| GATHER | consensus timeout | GATHER | `_on_consensus_timeout` |
| GATHER | join timer | GATHER | `_repeat_join` |
| GATHER | commit token offered | COMMIT | `_enter_commit` |
| GATHER | member silent | GATHER | `_gather_without` |
| GATHER | leave due | LEFT | `_enter_left` |
| COMMIT | token lost | GATHER | `_enter_gather` |
| COMMIT | join received | GATHER | `_gather_on_join` |
| COMMIT | commit token complete | RECOVERY | `_enter_recovery` |
| COMMIT | member silent | GATHER | `_gather_without` |
| COMMIT | leave due | LEFT | `_enter_left` |
| RECOVERY | token lost | GATHER | `_enter_gather` |
| RECOVERY | recovery stuck | GATHER | `_enter_gather` |
| RECOVERY | join received | GATHER | `_gather_on_join` |
| RECOVERY | commit token returned | RECOVERY | `_originate_token` |
| RECOVERY | recovered | OPERATIONAL | `_enter_operational` |
| RECOVERY | member silent | GATHER | `_gather_without` |
| RECOVERY | leave due | LEFT | `_enter_left` |
