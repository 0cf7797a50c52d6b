"""Remote clients, which use objects and locks through a member without voting or storing."""
