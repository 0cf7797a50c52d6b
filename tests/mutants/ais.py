"""Mutants of the AIS services that break access control or state transfer.

`AIS_GROUP` contains the mutants of the daemons' group authentication.
"""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono.ais.services import policy
from unisono.ais.services.collection import Collection
from unisono.ais.services.context import Context
from unisono.ais.services.evt import Channels
from unisono.ais.services.lck import Resources
from unisono.ais.services.state import Snapshot, State
from unisono.replication.sealed.members import ProvenMembers, SealedMembers

AIS: Final = (
    Mutant(
        "any-right-will-do",
        "Any one permission on an object grants all permissions.",
        policy,
        "decide",
        "entry.rights & right and ",
        "",
    ),
    Mutant(
        "same-user-by-half",
        "Clients of other users match the owner's entries.",
        policy,
        "entry_matches",
        "principal.account == owner.account",
        "True",
    ),
    Mutant(
        "handles-are-shared",
        "A client can use another connection's handle.",
        Collection,
        "resolve_handle",
        "obj.handles[handle].connection != connection",
        "False",
    ),
    Mutant(
        "policy-for-newcomers",
        "A narrower policy leaves denied handles open.",
        Collection,
        "close_denied_handles",
        "if not decisions[key].is_allowed:",
        "if False:",
    ),
    Mutant(
        "no-rights-to-exist",
        "Opening an existing object with CREATE bypasses its policy.",
        Collection,
        "check",
        "if not decision.is_allowed:",
        "if not decision.is_allowed and not creating:",
    ),
    Mutant(
        "nothing-ends-on-a-copy",
        "A state transfer does not rebuild deadlines and wait indexes.",
        Collection,
        "restore",
        "self.index(",
        "Collection.index(self, ",
    ),
    Mutant(
        "retained-for-nobody",
        "Retained events are not charged to the quota.",
        Channels,
        "_index_event",
        "self._count_event(retained, 1)",
        "pass",
    ),
    Mutant(
        "locks-of-the-dead",
        "The locks of a disconnected client are not released.",
        Resources,
        "on_close",
        "if lock.flags & LockFlag.ORPHAN:",
        "if True:",
    ),
    Mutant(
        "numbers-come-again",
        "IDs that are in use are reassigned after a state transfer.",
        Snapshot,
        "_add",
        "context.last_id, context.state_id =",
        "_, context.state_id =",
    ),
    Mutant(
        "time-begins-anew",
        "A state transfer does not restore the cluster time.",
        Snapshot,
        "_add",
        "context.now, context.wall_offset =",
        "_, context.wall_offset =",
    ),
    Mutant(
        "answers-twice",
        "A duplicated request is executed again.",
        State,
        "_on_request",
        "if sequence <= connection.last:",
        "if sequence < 0:",
    ),
    Mutant(
        "openings-are-free",
        "Restored handles are not charged to the quota.",
        Collection,
        "index",
        "self.context.use(self.principal_of(open_handle.connection), Quota.HANDLES)",
        "pass",
    ),
    Mutant(
        "queued-for-nobody",
        "Released resources are not refunded to the quota.",
        Context,
        "use",
        "total = self.used.get(key, 0) + amount",
        "total = self.used.get(key, 0) + max(0, amount)",
    ),
)
AIS_GROUP: Final = (
    Mutant(
        "proofs-for-ever",
        "The challenge is constant, so proofs can be replayed.",
        ProvenMembers,
        "nonce",
        "sha256(self.challenge + _PROCESS.pack(*member) + value).digest()",
        'b"always"',
    ),
    Mutant(
        "heard-outside-the-view",
        "Messages from members outside the view reach the replica.",
        SealedMembers,
        "receive",
        "if sender in reported and ",
        "if ",
    ),
)
