"""Mapping of the credentials that a daemon reports to a cluster-wide principal.

The shared configuration, not the reporting daemon, determines a node's realm and whether its users
are compared by name. Clients of an untrusted node are anonymous and never match a user of another
node.
"""

from collections.abc import Iterable

from unisono.ais.wire.identity import ANY, CredentialFlag, NodeRule, Principal, Trust


def find_rule(node: int, rules: Iterable[NodeRule]) -> NodeRule:
    """Return the node's own rule, or the default rule if it has none."""
    by_node = {rule.node: rule for rule in rules}
    return by_node.get(node) or by_node.get(0) or NodeRule(node)


def anonymous_principal(node: int, realm: int = 0) -> Principal:
    """Return an anonymous principal that is identified only by its node."""
    return Principal(node, ANY, ANY, realm, b"node:%d" % node, flags=CredentialFlag.SQUASHED)


def apply_node_rule(principal: Principal, rule: NodeRule) -> Principal:
    """Apply a node's rule to the principal that its daemon reported."""
    if rule.trust != Trust.FULL:
        anonymous = anonymous_principal(principal.node, rule.realm)
        return anonymous._replace(
            pid=principal.pid, process=principal.process, flags=anonymous.flags | principal.flags
        )
    if not rule.has_names:
        return principal._replace(realm=rule.realm, user=b"", group=b"", group_names=())
    flags = (
        principal.flags
        if principal.user and principal.group
        else principal.flags | CredentialFlag.UNMAPPED
    )
    return principal._replace(realm=rule.realm, flags=flags)
