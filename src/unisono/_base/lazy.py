"""Lazy re-exports for the public packages (PEP 562).

Daemons and the fence agent import these packages on the way to a private submodule, and must not
pay for loading the client API. This module therefore imports nothing at load time.
"""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping


def lazy_exports(
    namespace: "dict[str, object]", sources: "Mapping[str, tuple[str, ...]]"
) -> "tuple[Callable[[str], object], Callable[[], list[str]]]":
    """Return `__getattr__` and `__dir__` functions that import a module's exports on first use.

    This also sets the module's `__all__`. Type checkers learn of an export from `import X as X`.

    Args:
        namespace: The `globals()` of the exporting module.
        sources: The exported names, keyed by the module that defines them. An empty tuple exports
            the module itself.
    """
    origins = {
        name: source
        for source, names in sources.items()
        for name in names or (source.rpartition(".")[2],)
    }
    namespace["__all__"] = sorted(origins)

    def load(name: str) -> object:
        from importlib import import_module

        if name not in origins:
            raise AttributeError(f"module {namespace['__name__']!r} has no attribute {name!r}")
        module = import_module(origins[name])
        namespace[name] = getattr(module, name) if sources[origins[name]] else module
        return namespace[name]

    return load, lambda: sorted({*namespace, *origins})
