"""Generate the blocking clients from the asyncio clients.

    python tools/generate_blocking.py            write every stale file
    python tools/generate_blocking.py --check    exit with status 1 if a file is stale

A module in a `sync` package is generated if it starts with "# Generated". To add one, create it
with that line.

The generator removes `async` and `await`, renames a few identifiers, adapts the docstrings and
formats the result. It edits the source text rather than the syntax tree, so comments are preserved.
Lines and sections marked "only with an event loop" are omitted.

In docstrings, "task" becomes "thread", examples are converted like code, and paragraphs that only
apply to asyncio are replaced according to `PARAGRAPHS`.
"""

import argparse
import ast
import io
import re
import subprocess
import sys
import textwrap
import tokenize
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
HEADER = "# Generated from {source} by tools/generate_blocking.py.\n"
NAMES = {
    "__aenter__": "__enter__",
    "__aexit__": "__exit__",
    "__aiter__": "__iter__",
    "__anext__": "__next__",
    "AsyncGenerator": "Generator",
    "AsyncIterator": "Iterator",
    "StopAsyncIteration": "StopIteration",
    "AbstractAsyncContextManager": "AbstractContextManager",
    "AsyncExitStack": "ExitStack",
    "LoopDialer": "Dialer",
    "aclose": "close",
    "aclosing": "closing",
    "asynccontextmanager": "contextmanager",
    "enter_async_context": "enter_context",
    "push_async_callback": "callback",
    "aio": "sync",
}
PHRASES = {
    r"\basync (with|for|def)\b": r"\1",
    r"(?<=[`(\[ ])await (?=\w+[.(\[])": "",
    r"\ba(next|iter)\(": r"\1(",
    r"\bunisono\.(connect|embedded)\(": r"blocking.\1(",
    r"\bunisono\.(Dict|Set|Counter|Queue)\b": r"blocking.\1",
    r"\basyncio\.sleep\(": "time.sleep(",
    r"\bais\.connect\(": "ais.blocking.connect(",
}
"""Patterns to replace in the code that docstrings and error messages quote."""
PARAGRAPHS = {
    "If the task is cancelled during `send`": (
        "If a signal handler raises an exception during `send`, the group remains usable. The "
        "message is either sent whole, by the next call at the latest, or not at all."
    ),
    "If the task is cancelled": "",
    "If cancelled": "",
    "Cancelling": "",
    "This class is not thread-safe": "This class is thread-safe.",
}
"""Replacements for docstring paragraphs, by how they start. An empty one drops the paragraph."""
LINE_LENGTH = 100


class KeywordFinder(ast.NodeVisitor):
    """Collects the position of each `async` and `await` as (line, column, keyword)."""

    def __init__(self) -> None:
        self.positions: list[tuple[int, int, str]] = []

    def _visit_async(self, node: ast.stmt) -> None:
        self.positions.append((node.lineno, node.col_offset, "async"))
        self.generic_visit(node)

    visit_AsyncFunctionDef = _visit_async  # noqa: N815  ast calls the visitors
    visit_AsyncFor = _visit_async  # noqa: N815  ast calls the visitors
    visit_AsyncWith = _visit_async  # noqa: N815  ast calls the visitors

    def visit_Await(self, node: ast.Await) -> None:
        self.positions.append((node.lineno, node.col_offset, "await"))
        self.generic_visit(node)


def strip_keywords(source: str) -> str:
    """Remove the keywords `async` and `await`."""
    finder = KeywordFinder()
    finder.visit(ast.parse(source))
    lines = source.splitlines(keepends=True)
    for number, column, keyword in sorted(finder.positions, reverse=True):
        line = lines[number - 1].encode()
        head, tail = line[:column].decode(), line[column:].decode()
        assert tail.startswith(keyword + " "), (number, tail)
        lines[number - 1] = head + tail.removeprefix(keyword + " ")
    return "".join(lines)


def strip_async_only(source: str) -> str:
    """Remove the lines and sections that are marked "only with an event loop"."""
    source = re.sub(r"(?m)^.*  # only with an event loop\n", "", source)
    return re.sub(r"(?ms)^( *)# -- only with an event loop -+\n.*?(?=^\1# -- )", "", source)


def rename_identifiers(source: str) -> str:
    """Replace the identifiers listed in `NAMES`."""
    lines = source.splitlines(keepends=True)
    tokens = list(tokenize.generate_tokens(io.StringIO(source).readline))
    for token in reversed(tokens):
        if token.type == tokenize.NAME and token.string in NAMES:
            row, start, end = token.start[0] - 1, token.start[1], token.end[1]
            lines[row] = lines[row][:start] + NAMES[token.string] + lines[row][end:]
    return "".join(lines)


def unwrap_awaitables(source: str) -> str:
    """Replace `Call[X]` and `Awaitable[X]` with `X`."""
    while match := re.search(r"\b(Call|Awaitable)\[", source):
        end, depth = match.end(), 1
        while depth:
            depth += {"[": 1, "]": -1}.get(source[end], 0)
            end += 1
        source = source[: match.start()] + source[match.end() : end - 1] + source[end:]
    return source


def adapt_paragraph(paragraph: str) -> str:
    """Return the blocking version of a docstring paragraph, or an empty string to omit it."""
    text = " ".join(paragraph.split())
    indent = paragraph[: len(paragraph) - len(paragraph.lstrip(" "))]
    for start, replacement in PARAGRAPHS.items():
        if text.startswith(start):
            return fill(replacement, indent)
    adapted = re.sub(r"\btask(s?)\b", r"thread\1", paragraph)
    lines = adapted.splitlines()
    is_plain = not any(line.startswith(indent + " ") for line in lines)
    if indent and is_plain and any(len(line) > LINE_LENGTH for line in lines):
        return fill(" ".join(adapted.split()), indent)
    return adapted


def fill(text: str, indent: str) -> str:
    return textwrap.fill(text, LINE_LENGTH, initial_indent=indent, subsequent_indent=indent)


def adapt_docstring(match: re.Match[str]) -> str:
    body = match[1].rstrip()
    paragraphs = filter(None, map(adapt_paragraph, body.split("\n\n")))
    return '"""' + "\n\n".join(paragraphs) + match[1][len(body) :] + '"""'


def format_source(source: str, target: Path) -> str:
    """Remove unused imports and format the source with ruff."""
    command = [sys.executable, "-m", "ruff"]
    fix_imports = ["check", "--select", "I,F401,UP028,TC005", "--fix-only", "--unsafe-fixes", "-q"]
    for step in (fix_imports, ["format", "-q"]):
        call = [*command, *step, "--stdin-filename", str(target), "-"]
        source = subprocess.run(
            call, input=source, capture_output=True, text=True, check=True, cwd=ROOT
        ).stdout
    return source


def generate(target: Path) -> str:
    """Return the contents of a module in `sync`, from the one of the same name in `aio`."""
    name = f"../aio/{target.name}"
    source = (target.parent / name).read_text()
    source = unwrap_awaitables(rename_identifiers(strip_keywords(strip_async_only(source))))
    for pattern, replacement in PHRASES.items():
        source = re.sub(pattern, replacement, source)
    source = re.sub(r'(?s)"""(.*?)"""', adapt_docstring, source)
    return format_source(HEADER.format(source=name) + source, target)


def list_targets() -> list[Path]:
    """Return the modules that are generated, as opposed to written by hand."""
    modules = sorted(ROOT.glob("src/**/sync/*.py"))
    return [path for path in modules if path.read_text().startswith("# Generated")]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument(
        "--check", action="store_true", help="report stale files instead of writing them"
    )
    parser.add_argument("names", nargs="*", help="file names, such as group.py (default: all)")
    options = parser.parse_args()
    check, stale = options.check, []
    for target in list_targets():
        if options.names and target.name not in options.names:
            continue
        if target.read_text() != (expected := generate(target)):
            stale.append(str(target.relative_to(ROOT)))
            if not check:
                target.write_text(expected)
    for path in stale:
        print(f"{path}: {'out of date' if check else 'written'}")
    return 1 if check and stale else 0


if __name__ == "__main__":
    sys.exit(main())
