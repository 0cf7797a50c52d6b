"""Definitions that several products share: identifiers, errors, limits and building blocks.

This is the lowest layer. It performs no I/O and imports no other Unisono package.
"""
