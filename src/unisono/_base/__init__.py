"""Definitions shared by all packages: identifiers, errors, limits, wire formats and interfaces.

This is the lowest layer. It imports no other Unisono package.
"""
