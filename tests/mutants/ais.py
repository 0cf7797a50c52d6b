"""Mutants of the AIS services: wrong policies, and states that are not the same after a copy.

`AIS_GROUP` has those of the daemons' group, where strangers count.
"""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono.ais._daemon.proven_members import ProvenMembers
from unisono.ais._daemon.sealed_members import SealedMembers
from unisono.ais._services import policy
from unisono.ais._services.collection import Collection
from unisono.ais._services.context import Context
from unisono.ais._services.evt import Channels
from unisono.ais._services.lck import Resources
from unisono.ais._services.state import State

AIS: Final = (
    Mutant(
        "any-right-will-do",
        "Whoever has one right to an object has all.",
        policy,
        "decide",
        "entry.rights & right and ",
        "",
    ),
    Mutant(
        "same-user-by-half",
        "Programs of other users count as the owner's.",
        policy,
        "entry_matches",
        "principal.account == owner.account",
        "True",
    ),
    Mutant(
        "handles-are-shared",
        "Whoever guesses a handle can use it.",
        Collection,
        "resolve_handle",
        "obj.handles[handle].connection != connection",
        "False",
    ),
    Mutant(
        "policy-for-newcomers",
        "A narrower policy does not end the openings that it denies.",
        Collection,
        "close_denied_handles",
        "if not decisions[key].is_allowed:",
        "if False:",
    ),
    Mutant(
        "no-rights-to-exist",
        "Whoever creates an object that is there already gets it.",
        Collection,
        "check",
        "if not decision.is_allowed:",
        "if not decision.is_allowed and not creating:",
    ),
    Mutant(
        "nothing-ends-on-a-copy",
        "A node that has copied the state does not know what is due, and who waits for what.",
        Collection,
        "restore",
        "self.index(",
        "Collection.index(self, ",
    ),
    Mutant(
        "retained-for-nobody",
        "Retained events do not count.",
        Channels,
        "_index_event",
        "self._count_event(retained, 1)",
        "pass",
    ),
    Mutant(
        "locks-of-the-dead",
        "The locks of a program that is gone stay.",
        Resources,
        "on_close",
        "if lock.flags & LockFlag.ORPHAN:",
        "if True:",
    ),
    Mutant(
        "numbers-come-again",
        "A node that has copied the state gives numbers anew that are in use.",
        State,
        "_restore",
        "version, context.now, context.last_id, context.settings",
        "version, context.now, _, context.settings",
    ),
    Mutant(
        "time-begins-anew",
        "A node that has copied the state takes its time from the next operation.",
        State,
        "_restore",
        "version, context.now, context.last_id, context.settings",
        "version, _, context.last_id, context.settings",
    ),
    Mutant(
        "answers-twice",
        "A request that comes again is carried out again.",
        State,
        "_on_request",
        "if sequence <= connection.last:",
        "if sequence < 0:",
    ),
    Mutant(
        "openings-are-free",
        "Openings that a copied state has do not count.",
        Collection,
        "index",
        "self.context.use(self.principal_of(open_handle.connection), Quota.HANDLES)",
        "pass",
    ),
    Mutant(
        "queued-for-nobody",
        "The space that a user's messages take is not given back.",
        Context,
        "use",
        "total = self.used.get(key, 0) + amount",
        "total = self.used.get(key, 0) + max(0, amount)",
    ),
)
AIS_GROUP: Final = (
    Mutant(
        "proofs-for-ever",
        "What proves that a daemon has the key today does so tomorrow, whoever sends it.",
        ProvenMembers,
        "nonce",
        "sha256(self.challenge + _MEMBER.pack(*member) + value).digest()",
        'b"always"',
    ),
    Mutant(
        "heard-outside-the-view",
        "Replicas hear daemons that some of them do not know.",
        SealedMembers,
        "receive",
        "if sender in self._group.reported_members",
        "if True",
    ),
)
