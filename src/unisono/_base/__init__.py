"""Definitions that several products share: identifiers, errors, limits and log events.

This is the lowest layer. It imports no other Unisono package, and performs no I/O.
"""
