"""The translation between the names in the log and those in the node list."""

from unisono.replication.host_names import HostNames


def test_every_voter_has_one_name_that_leads_back_to_it() -> None:
    """Nodes 1 and 2 have each other's default names, and node 4 has that of the removed node 3."""
    names = HostNames({1: "node2", 2: "node1", 4: "node3", 11: "db.example.org"})
    stored = ["node1", "node2", "node3", "node4", "node5", "node11"]
    shown = ["node2", "node1", "former-node3", "node3", "node5", "db.example.org"]
    assert names.show(", ".join(stored)) == ", ".join(shown)
    assert [*map(names.find_stored, shown)] == stored


def test_ambiguous_names_are_not_used() -> None:
    names = HostNames({1: "node2", 2: "node2"})
    assert (names.show("node1"), names.find_stored("node2")) == ("node1", "node2")


def test_addresses_are_left_alone() -> None:
    names = HostNames({})
    assert names.show("node1:7000") == "node1:7000"
    assert names.find_stored("former-web:7000") == "former-web:7000"
