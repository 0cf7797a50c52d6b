"""Helpers shared by the scripts that generate files from the source code."""

import re
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import groupby
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
REFERENCE = ROOT / "docs" / "reference"
END_OF_PART = "<!-- end of generated text: `make rewrite` updates it -->"
_LANGUAGES = {".c": "c", ".py": "python", ".yaml": "yaml", "Dockerfile": "docker"}


def finish(pages: Mapping[Path, str | None]) -> int:
    """Write the generated files and return an exit status.

    With `--check` on the command line, write nothing, list the outdated files and return 1 if there
    are any.

    Args:
        pages: The content of each file, or None if the file should not exist.
    """
    stale = {path: text for path, text in pages.items() if _read(path) != text}
    if "--check" in sys.argv[1:]:
        for path in stale:
            print(f"{path.relative_to(ROOT)} is out of date: run `make rewrite`")
        return 1 if stale else 0
    for path, text in stale.items():
        if text is None:
            path.unlink()
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
    return 0


def _read(path: Path) -> str | None:
    return path.read_text() if path.exists() else None


def list_parts(page: Path, kind: str) -> list[str]:
    """Return the argument of each generated part of one kind in a page."""
    return [part["argument"].strip() for part in _find_parts(page, kind)]


def fill_parts(page: Path, kind: str, render: Callable[[str], str]) -> str:
    """Return a page that is written by hand, with new text in its generated parts of one kind.

    Such a part lies between `<!-- begin KIND ARGUMENT -->` and `END_OF_PART`, which no reader sees.

    Args:
        page: The path of the page, which must have at least one such part.
        kind: The word that names the generator.
        render: Returns the Markdown for an argument.
    """
    parts = _find_parts(page, kind)
    if not parts:
        sys.exit(f"{page} lacks the marker `<!-- begin {kind} -->`")
    text = parts[0].string
    for part in reversed(parts):
        new = render(part["argument"].strip()).strip("\n")
        text = f"{text[: part.start('text')]}\n{new}\n\n{text[part.end('text') :]}"
    return text


def _find_parts(page: Path, kind: str) -> list[re.Match[str]]:
    text = page.read_text()
    markers = "".join(re.findall(r"(?m)^<!-- (b|e)(?:egin |nd of generated)", text))
    if markers != "be" * text.count(END_OF_PART):  # or the text between two parts would be lost
        sys.exit(f"{page}: each `<!-- begin` needs its own `{END_OF_PART}`")
    start = rf"^<!-- begin {re.escape(kind)}(?P<argument>\s.*?)-->\n"
    return [*re.finditer(rf"(?ms){start}(?P<text>.*?)^{re.escape(END_OF_PART)}", text)]


def quote_file(path: Path) -> str:
    """Return a file as a code block. A Python program loses its docstring, which the page tells."""
    text = path.read_text()
    if path.suffix == ".py":
        text = re.sub(r'(?s)\A""".*?"""\n+', "", text)
    return f"```{_LANGUAGES[path.suffix or path.name]}\n{text}```"


def list_headings(text: str) -> list[str]:
    """Return the headings of a page."""
    return re.findall(r"(?m)^#+ (.*)", re.sub(r"(?ms)^ *```.*?^ *```", "", text))


def list_anchors(headings: Iterable[str]) -> Iterator[str]:
    """Yield the anchor that forges and the site give each heading. Equal ones are numbered."""
    seen: Counter[str] = Counter()
    for heading in headings:
        slug = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
        yield f"{slug}-{seen[slug]}" if seen[slug] else slug
        seen[slug] += 1


def list_tests(references: Iterable[str]) -> str:
    """Format test references of the form `location: name` for a table, grouped by location."""
    parts = []
    for location, group in groupby(
        sorted(references), key=lambda reference: reference.partition(": ")[0]
    ):
        names = ", ".join(f"`{reference.partition(': ')[2]}`" for reference in group)
        parts.append(f"{location}: {names}")
    return "; ".join(parts)
