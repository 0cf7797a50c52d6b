"""The state machines behind replicated objects and locks, without I/O.

Start with `catalog.Catalog`, which holds all objects of a log.
"""
