"""Parsing and validation of corosync.conf(5).

`load` turns the text of a configuration into a typed key map and immutable settings objects.
Defaults, bounds and units are defined in one place, the schema. This package never opens files or
resolves names: the caller supplies the text and a resolver.

The corresponding Corosync sources are exec/coroparse.c, exec/totemconfig.c and exec/icmap.c.
"""

from unisono._base.config.grammar import ConfigErrors
from unisono.engine.config.load import LoadedConfig, load

__all__ = ["ConfigErrors", "LoadedConfig", "load"]
