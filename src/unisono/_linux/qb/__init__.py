"""The shared-memory rings of libqb, used by both ends of a connection."""
