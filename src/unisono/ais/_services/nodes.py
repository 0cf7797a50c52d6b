"""Mapping of the credentials that a daemon reports to a cluster-wide principal.

The shared configuration, not the reporting daemon, determines a node's realm and whether its users
are compared by name. Clients of an untrusted node are anonymous and never match a user of another
node.
"""

from collections.abc import Iterable

from unisono.ais._wire.identity import ANY, Doubt, NodeRule, Principal, Trust


def find_rule(node: int, rules: Iterable[NodeRule]) -> NodeRule:
    """Return the node's own rule, or the default rule if it has none."""
    found = {rule.node: rule for rule in rules}
    return found.get(node) or found.get(0) or NodeRule(node)


def somebody_on(node: int, realm: int = 0) -> Principal:
    """Return an anonymous principal that is identified only by its node."""
    return Principal(node, ANY, ANY, realm, b"node:%d" % node, doubts=Doubt.SQUASHED)


def recognise(who: Principal, rule: NodeRule) -> Principal:
    """Apply a node's rule to the principal that its daemon reported."""
    if rule.trust != Trust.FULL:
        seen = somebody_on(who.node, rule.realm)
        return seen._replace(pid=who.pid, process=who.process, doubts=seen.doubts | who.doubts)
    if not rule.has_names:
        return who._replace(realm=rule.realm, user=b"", group=b"", group_names=())
    doubts = who.doubts if who.user and who.group else who.doubts | Doubt.UNMAPPED
    return who._replace(realm=rule.realm, doubts=doubts)
