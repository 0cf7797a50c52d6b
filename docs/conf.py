"""Sphinx configuration; `make docs` treats every warning as an error.

The pages are plain Markdown, which reads the same on a forge. Only the navigation is added here.
"""

import gc
import re
from importlib.metadata import version as installed
from pathlib import Path
from typing import Any

# The default thresholds make the garbage collector walk the parsed pages again and again.
gc.set_threshold(100_000, 20, 20)

project = "Unisono"
author = "The Unisono authors"
copyright = "2026, The Unisono authors"
release = version = installed("unisono")

extensions = ["myst_parser"]
exclude_patterns = ["_build"]
myst_heading_anchors = 4
nitpicky = True

html_theme = "furo"
html_title = "Unisono"
html_static_path = ["_static"]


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
    app.connect("source-read", _add_toctrees)
    app.connect("source-read", _download_outside_pages)
