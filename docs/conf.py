"""Sphinx configuration; `make docs` treats every warning as an error and runs the examples."""

import builtins
import sys
from importlib.metadata import version as installed
from pathlib import Path
from typing import Any

project = "Unisono"
author = "The Unisono authors"
copyright = "2026, The Unisono authors"
release = version = installed("unisono")

extensions = [
    "myst_parser",
    "sphinx.ext.autodoc",
    "sphinx.ext.doctest",
    "sphinx.ext.intersphinx",
    "sphinx.ext.napoleon",
]
exclude_patterns = ["_build"]
myst_enable_extensions = ["deflist"]
myst_heading_anchors = 3
nitpicky = True

# The build never uses the network. Debian's python3.11-doc provides the standard library's
# inventory; without it, references to the standard library are neither linked nor checked.
_inventory = min(Path("/usr/share/doc").glob("python3.*/html/objects.inv"), default=None)
intersphinx_mapping = (
    {"python": ("https://docs.python.org/3", str(_inventory))} if _inventory else {}
)
_standard_names = "|".join(sorted({*sys.stdlib_module_names, *vars(builtins)}))
nitpick_ignore_regex = [
    ("py:(class|obj)", r"(.*\.)?_?[A-Z]"),  # type variables
    ("py:class", r"_asyncio\.(Future|Task)"),  # the inventory lists these under asyncio
    ("py:class", r"unisono\.replicated\._state\.calls\.Command"),  # exists only for type checkers
    *([] if _inventory else [("py:.*", rf"({_standard_names})(\..*)?")]),
]

napoleon_numpy_docstring = False
napoleon_use_ivar = True

default_role = "code"
autodoc_class_signature = "mixed"
autodoc_member_order = "bysource"
autodoc_typehints_format = "short"
python_use_unqualified_type_names = True
python_maximum_signature_line_length = 88

# Examples in docstrings need a cluster; tests/system/test_api_examples.py runs them.
doctest_test_doctest_blocks = ""

html_theme = "furo"
html_title = "Unisono"
html_static_path = ["_static"]

# These classes are imported lazily, so autodoc sees only their short names, which are ambiguous.
_RETURN_TYPES = {
    "unisono": {"Lock": "~unisono.replicated.Lock", "Barrier": "~unisono.replicated.Barrier"},
    "unisono.blocking": {
        "Lock": "~unisono._client.sync.locks.Lock",
        "Barrier": "~unisono._client.sync.locks.Barrier",
    },
}
_SERVE_RETURN_TYPES = {
    "unisono.Node.serve": "~contextlib.AbstractAsyncContextManager",  # the gateway is private
    "unisono.blocking.Node.serve": "~contextlib.AbstractContextManager",
}


def _qualify_types(_app: Any, _what: str, name: str, *details: Any) -> tuple[str, str]:
    _object, _options, parameters, return_type = details
    if parameters:
        # Sphinx would otherwise resolve the builtin `type` to the AIS message attributes.
        parameters = parameters.replace(": type[", ": ~typing.Type[")
        parameters = parameters.replace(": SSLContext", ": ~ssl.SSLContext")
    module = name.rsplit(".", 2)[0]
    return_type = _RETURN_TYPES.get(module, {}).get(return_type, return_type)
    return parameters, _SERVE_RETURN_TYPES.get(name, return_type)


def _qualify_store_type(_app: Any, doctree: Any) -> None:
    """Resolve the type of `Node.store`, because properties bypass `_qualify_types`."""
    for reference in doctree.findall(lambda node: node.tagname == "pending_xref"):
        if reference["reftarget"] == "StoreAdmin":
            is_blocking = reference.get("py:module") == "unisono.blocking"
            package = "blocking" if is_blocking else "replicated"
            reference["reftarget"] = f"unisono.{package}.StoreAdmin"


def setup(app: Any) -> None:
    """Register the hooks above with Sphinx."""
    app.connect("doctree-read", _qualify_store_type)
    app.connect("autodoc-process-signature", _qualify_types)
