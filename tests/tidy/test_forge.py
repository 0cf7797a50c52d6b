"""Check that the manual reads on a forge, which knows none of the extensions of MyST or Sphinx."""

import doctest
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tools import docstrings
from tools.generate_python_reference import format_call
from tools.pages import END_OF_PART, ROOT, fill_parts, list_anchors

PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
DIRECTIVE = re.compile(r"(?m)^[ >]*(?:```+|~~~+|:::+) *\{[\w:-]+\}.*")
CODE_BLOCK = re.compile(r"(?ms)^ *```.*?^ *```")
ROLE = re.compile(r"\{[\w:-]+\}`")
IN_PROSE = {
    "a target": r"^\(\S+\)=$",
    "a definition list": r"^: +\S.*",
    "a comment": r"^%.*",
    "a block break": r"^\+\+\+.*",
    "a substitution": r"\{\{.*?\}\}",
    "a link of MyST's own": r"(?:\]\(|<)(?:project|path|inv):\S*",
    "reStructuredText": r"^\.\. [\w:-]+::.*|:\w+:(?=`)",
}


def find_extensions(text: str) -> Iterator[str]:
    """Yield what a forge would show as noise, or not at all."""
    yield from (f"a directive: {found}" for found in DIRECTIVE.findall(text))
    prose = re.sub(r"(`+).+?\1", "`code`", CODE_BLOCK.sub("", text), flags=re.DOTALL)
    yield from (f"a role: {found}" for found in ROLE.findall(prose))
    for kind, pattern in IN_PROSE.items():
        yield from (f"{kind}: {found}" for found in re.findall(pattern, prose, re.MULTILINE))


def test_pages_use_no_extension() -> None:
    assert ROOT / "docs" / "reference" / "python.md" in PAGES
    found = [(page.name, each) for page in PAGES for each in find_extensions(page.read_text())]
    assert not found, "write plain Markdown; CONTRIBUTING.md says how to include a file"


@pytest.mark.parametrize(
    "text",
    [
        "```{literalinclude} a.py\n```",
        "* Item\n\n  ```{eval-rst}\n  .. autoclass:: A\n  ```",
        ":::{note}\nText\n:::",
        "See {term}`ring`.",
        "See :class:`Dict`.",
        "(label)=",
        "Term\n: Definition",
        "% hidden",
        "Version {{ version }}",
        "[file](path:a.txt)",
    ],
)
def test_each_extension_is_found(text: str) -> None:
    assert [*find_extensions(text)]


def test_code_is_no_extension() -> None:
    assert not [*find_extensions("Run `confirm {member}` or `{{x}}`.\n\n```text\n% a\n: b\n```\n")]


def test_example_of_a_machine_runs() -> None:
    text = (ROOT / "docs" / "explanation" / "machines.md").read_text()
    (example,) = re.findall(r"(?ms)^```pycon\n(.*?)^```", text)
    test = doctest.DocTestParser().get_doctest(example, {}, "machines.md", None, 0)
    result = doctest.DocTestRunner().run(test)
    assert result.attempted > 0
    assert result.failed == 0


def test_only_the_generated_parts_of_one_kind_are_replaced(tmp_path: Path) -> None:
    def compose(text: str) -> str:
        other = f"<!-- begin other -->\nkept\n{END_OF_PART}"
        return f"Before\n<!-- begin table a -->\n{text}{END_OF_PART}\nBetween\n{other}\n"

    page = tmp_path / "page.md"
    page.write_text(compose("old\n"))
    assert fill_parts(page, "table", str.upper) == compose("\nA\n\n")


@pytest.mark.parametrize(
    "text", ["No marker\n", f"<!-- begin table -->\nProse\n<!-- begin table -->\n{END_OF_PART}\n"]
)
def test_page_that_lacks_a_marker_is_refused(tmp_path: Path, text: str) -> None:
    page = tmp_path / "page.md"
    page.write_text(text)
    with pytest.raises(SystemExit, match="<!-- begin"):
        fill_parts(page, "table", str.upper)


def test_equal_anchors_are_numbered() -> None:
    anchors = list_anchors(["`Queue`", "`Queue.put_many`", "`QUEUE`"])
    assert [*anchors] == ["queue", "queueput_many", "queue-1"]


def test_docstring_becomes_markdown() -> None:
    text = (
        "Add up to 2**8 to a `Dict`.\n\n"
        "Args:\n    *keys: The keys,\n        in order.\n\n"
        "Raises:\n    Busy: If <it> is.\n\n"
        "Example:\n    >>> 2**8\n    256\n\n"
        "Afterwards."
    )
    blocks = [docstrings.format_section(x, "[{}]".format) for x in docstrings.split_sections(text)]
    assert blocks == [
        r"Add up to 2\*\*8 to a [Dict].",
        "**Arguments**\n\n* `*keys`: The keys,\n  in order.",
        "**Raises**\n\n* [Busy]: If \\<it> is.",
        "```pycon\n>>> 2**8\n256\n```",
        "Afterwards.",
    ]


def test_signature_is_split_only_between_parameters() -> None:
    first, second = f"{'a' * 50}: dict[K, V]", f"{'b' * 50}: str"
    line = f"@overload async def get(self, {first}, {second}=', )') -> tuple[K, V]"
    assert (
        format_call(line)
        == f"async def get(\n    {first},\n    {second} = ', )',\n) -> tuple[K, V]"
    )
