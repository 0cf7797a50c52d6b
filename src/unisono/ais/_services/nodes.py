"""Who a program is for all nodes, whatever the daemon of its node says about it.

Interface:   `find_rule` of a node; `recognise` makes the principal that policies are about.
Invariants:  a daemon chooses neither the realm of its users, nor whether they have names; whoever
             comes from a node that is not trusted is somebody on that node, and no user of others.
"""

from collections.abc import Iterable

from unisono.ais._wire.identity import ANY, Doubt, NodeRule, Principal, Trust


def find_rule(node: int, rules: Iterable[NodeRule]) -> NodeRule:
    """The node's own rule, or else that of all others."""
    found = {rule.node: rule for rule in rules}
    return found.get(node) or found.get(0) or NodeRule(node)


def somebody_on(node: int, realm: int = 0) -> Principal:
    """Whoever it is: no user of any node."""
    return Principal(node, ANY, ANY, realm, b"node:%d" % node, doubts=Doubt.SQUASHED)


def recognise(who: Principal, rule: NodeRule) -> Principal:
    """The program of a node with this rule."""
    if rule.trust != Trust.FULL:
        seen = somebody_on(who.node, rule.realm)
        return seen._replace(pid=who.pid, process=who.process, doubts=seen.doubts | who.doubts)
    if not rule.has_names:
        return who._replace(realm=rule.realm, user=b"", group=b"", group_names=())
    doubts = who.doubts if who.user and who.group else who.doubts | Doubt.UNMAPPED
    return who._replace(realm=rule.realm, doubts=doubts)
