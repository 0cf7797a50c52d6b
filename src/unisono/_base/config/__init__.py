"""Config: corosync.conf(5) in, a typed key map and frozen settings objects out.

Interface:   `load`: text to key map (grammar, key_map) to settings, by one table of directives.
Corosync:    corosync exec/coroparse.c, totemconfig.c, icmap.c; man corosync.conf(5).
Invariants:  the schema is the only place that knows a default, a bound or a unit.
Must not:    opens a file or resolves a name itself (callers pass text and a resolver).
"""

from unisono._base.config.diagnostics import ConfigErrors
from unisono._base.config.load import Loaded, load

__all__ = ["ConfigErrors", "Loaded", "load"]
