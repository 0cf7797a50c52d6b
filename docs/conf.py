"""Sphinx configuration; `make docs` treats every warning as an error and runs the examples."""

import builtins
import re
import sys
from importlib import import_module
from importlib.metadata import version as installed
from inspect import isfunction
from pathlib import Path
from typing import Any, get_type_hints

from unisono.ais.wire import records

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
    ("py:(class|obj)", r"(.*\.)?_?[A-Z]s?"),  # type variables
    ("py:class", r"(.*\.)?StopFlag"),  # any kind of event
    ("py:class", r"(.*\.)?File"),  # a path or a binary file
    ("py:class", r"_asyncio\.(Future|Task)"),  # the inventory lists these under asyncio
    ("py:class", r"types\.EllipsisType"),  # the inventory lists it as data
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

# Show the fields of AIS records as plain types, without the bounds for their decoder.
records.Int, records.Items = int, tuple[records.T, ...]
for _module in ("ckpt", "evt", "msg", "objects"):
    for _value in vars(import_module(f"unisono.ais.wire.{_module}")).values():
        if isfunction(_value) or (isinstance(_value, type) and issubclass(_value, tuple)):
            _value.__annotations__.update(get_type_hints(_value))

# Examples in docstrings need a cluster; tests/system/test_api_examples.py runs them.
doctest_test_doctest_blocks = ""

html_theme = "furo"
html_title = "Unisono"
html_static_path = ["_static"]

# Autodoc sees only short names in a signature whose types are not all imported at run time.
_FULL_NAMES = {
    "AbstractAsyncContextManager": "contextlib.AbstractAsyncContextManager",
    "AbstractContextManager": "contextlib.AbstractContextManager",
    "Cluster": "unisono.store.client.{api}.cluster.Cluster",
    "DictMirror": "unisono.store.client.{api}.dictionary.DictMirror",
    "GroupMember": "unisono.GroupMember",  # not the member of an AIS queue group
    "SSLContext": "ssl.SSLContext",
    "timedelta": "datetime.timedelta",
    "type": "type",  # the builtin, not the attribute of AIS messages
}


def _qualify_types(_app: Any, doctree: Any) -> None:
    for signature in doctree.findall(lambda node: node.tagname == "desc_signature"):
        packages = set((signature.get("module") or "").split("."))
        api = "sync" if packages & {"blocking", "sync"} else "aio"
        for reference in signature.findall(lambda node: node.tagname == "pending_xref"):
            if name := _FULL_NAMES.get(reference["reftarget"]):
                reference["reftarget"] = name.format(api=api)
                reference.attributes.pop("refspecific", None)  # do not match by suffix


def _hide_private_keyword(*arguments: Any) -> tuple[str | None, str | None]:
    *_, signature, result = arguments
    return signature and re.sub(r", _\w+: [^,]+\)$", ")", signature), result


def _add_toctrees(_app: Any, name: str, source: list[str]) -> None:
    """Derive the site's navigation from the indexes, whose plain links also work on a forge."""
    if Path(name).name != "index":
        return
    for section in re.split(r"(?m)^(?=## )", source[0]):
        if rows := re.findall(r"(?m)^\| \[([^]]+)\]\(([\w/-]+)\.md\) \|", section):
            heading = re.match(r"## (.*)", section)
            options = [":hidden:", *([f":caption: {heading[1]}"] if heading else [])]
            entries = [f"{title} <{page}>" for title, page in rows]
            source[0] += "\n".join(["\n```{toctree}", *options, "", *entries, "```\n"])


def _download_outside_pages(_app: Any, name: str, source: list[str]) -> None:
    """Offer the repository's other Markdown files as downloads, since they are not pages."""
    root = re.escape("../" * len(Path(name).parts))
    source[0] = re.sub(rf"\]\(({root}[\w/]+\.md)\)", r"](path:\1)", source[0])


def setup(app: Any) -> None:
    """Register the hooks above with Sphinx."""
    app.connect("autodoc-process-signature", _hide_private_keyword)
    app.connect("doctree-read", _qualify_types)
    app.connect("source-read", _add_toctrees)
    app.connect("source-read", _download_outside_pages)
