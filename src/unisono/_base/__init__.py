"""Base: the words that all packages share: ids, events, errors, limits, log events and interfaces.

Interface:   nothing on its own; it has no state and no protocol.
Invariants:  one definition of each id, each bound and each error.
Must not:    imports another package.
"""
