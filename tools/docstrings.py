"""Turn a docstring in Google style into Markdown that needs no extension."""

import re
from collections.abc import Callable, Iterator
from textwrap import dedent, indent
from typing import NamedTuple

_HEADING = re.compile(r"(?m)^(Args|Attributes|Returns|Yields|Raises|Example)(::?)\n")
_LISTS = {"Args": "Arguments", "Attributes": "Attributes", "Raises": "Raises"}
"""The sections that consist of named items, each with its title."""
_CODE = re.compile(r"(``.+?``|`[^`]+`)", re.DOTALL)

Link = Callable[[str], str]
"""Returns a name as Markdown code, inside a link if the reference describes that name."""


class Section(NamedTuple):
    """A part of a docstring, without its indentation. Ordinary text has no heading."""

    heading: str
    text: str


def split_sections(docstring: str) -> Iterator[Section]:
    """Yield the sections of a docstring. One ends at the first line that is not indented."""
    rest = docstring
    while heading := _HEADING.search(rest):
        if text := rest[: heading.start()].strip():
            yield Section("", text)
        rest = rest[heading.end() :]
        end = re.search(r"(?m)^\S", rest)
        length = end.start() if end else len(rest)
        yield Section(heading[1], dedent(rest[:length]).strip())
        rest = rest[length:]
    if rest.strip():
        yield Section("", rest.strip())


def split_items(section: Section) -> dict[str, str]:
    """Return the text for each name in a list. Raises ValueError if an item has no name."""
    items: dict[str, str] = {}
    for item in re.split(r"\n(?=\S)", section.text):
        name, separator, text = re.sub(r"\n +", "\n", item).partition(":")
        if not separator or not re.fullmatch(r"[\w*., ]+", name):
            raise ValueError(f"expected `name: text` under {section.heading}, got {item!r}")
        items[name] = f"{items.get(name, '')} {text.strip()}".strip()
    return items


def format_text(text: str, link: Link) -> str:
    """Link the code in some prose, and escape what Markdown would take for markup."""
    parts = []
    for position, part in enumerate(_CODE.split(text)):
        if position % 2 == 0:
            parts.append(re.sub(r"[\\*<]|(?m:^[-+>#](?= ))", r"\\\g<0>", part))
        else:
            parts.append(link(part.strip("`").replace("\n", " ")))
    return "".join(parts)


def format_item(head: str, text: str) -> str:
    """Return an item of a list, of which `head` and `text` are Markdown."""
    return f"* {head}: {indent(text, '  ').lstrip()}" if text else f"* {head}"


def format_section(section: Section, link: Link) -> str:
    """Return a section as one or more blocks of Markdown."""
    heading, text = section
    if heading == "Example":
        language = "pycon" if text.startswith(">>>") else "python"
        return f"```{language}\n{text}\n```"
    if heading in _LISTS:
        items = []
        for names, description in split_items(section).items():
            show = link if heading == "Raises" else "`{}`".format
            head = ", ".join(map(show, names.split(", ")))
            items.append(format_item(head, format_text(description, link)))
        return "\n".join([f"**{_LISTS[heading]}**", "", *items])
    if heading:
        return f"**{heading}:** {format_text(text, link)}"
    return format_text(text, link)
