"""A cluster as one sees it change: in a browser (`unisono view`), in a terminal (`status --watch`).

Interface:   `history` turns replies of the daemon into a picture; page and terminal only draw it.
Invariants:  read-only, a client like any other; what is not known is shown as not known.
"""
