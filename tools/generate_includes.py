"""Copy examples and other files into the pages that show them.

Usage: python -m tools.generate_includes [--check]

A part of a page that begins with `<!-- begin include PATH -->` gets the file at that relative path.
"""

import sys
from functools import partial
from pathlib import Path

from tools.pages import ROOT, fill_parts, finish, list_parts, quote_file

KIND = "include"


def include(page: Path, path: str) -> str:
    """Return the code block for a path that is relative to a page."""
    return quote_file(page.parent / path)


if __name__ == "__main__":
    pages = [page for page in sorted(ROOT.glob("docs/**/*.md")) if list_parts(page, KIND)]
    sys.exit(finish({page: fill_parts(page, KIND, partial(include, page)) for page in pages}))
