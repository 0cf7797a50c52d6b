"""Takeover by one of two replicas, once the other host is known to be down."""
