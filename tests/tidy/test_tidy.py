"""Consistency checks on the repository itself. `make check` runs them."""

import ast
import graphlib
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from functools import cache
from itertools import chain
from pathlib import Path

import grimp
import pytest

import unisono
from tests.support.requirements import REQUIREMENTS, covering_tests
from tools.pages import list_anchors, list_headings
from unisono.cli.main import usage

ROOT = Path(__file__).resolve().parents[2]
SOURCE = ROOT / "src" / "unisono"
FILE_BYTES_MAX = 256 * 1024
VECTOR_BYTES_MAX = 4 * 1024 * 1024
REASON_CHARS_MIN = 8
GENERATORS = ["draw_states", *sorted(path.stem for path in ROOT.glob("tools/generate_*.py"))]
_CODES = r"[A-Z]+\d+(?:,\s*[A-Z]+\d+)*"
SUPPRESSION = re.compile(
    rf"#\s*(?:type:\s*ignore(?:\[[^\]]*\])?|noqa(?::\s*{_CODES})?)(?![\w-])(.*)"
)


@cache
def repository_files() -> list[Path]:
    """Return the files that are tracked by git, or untracked and not ignored."""
    if not shutil.which("git") or not (ROOT / ".git").exists():
        pytest.skip("needs git and a git checkout")
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, cwd=ROOT, text=True).split("\0")
    return [ROOT / name for name in names if name and (ROOT / name).is_file()]


def search(pattern: re.Pattern[str], glob: str = "*") -> Iterator[tuple[str, re.Match[str]]]:
    """Yield the location (`path:line`) and the match for each line that matches `pattern`."""
    for path in repository_files():
        if path.match(glob):
            for number, line in enumerate(path.read_text(errors="replace").splitlines(), 1):
                if match := pattern.search(line):
                    yield f"{path.relative_to(ROOT)}:{number}", match


def read_prose(page: Path) -> str:
    """Return the text of a Markdown page without its code blocks."""
    return re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text())


@cache
def anchors(page: Path) -> set[str]:
    return {*list_anchors(list_headings(page.read_text()))}


def broken_links(page: Path) -> Iterator[str]:
    """Yield the relative links of a Markdown page whose file or heading does not exist."""
    for link in re.findall(r"\]\(([^)\s]+)\)", read_prose(page)):
        name, _, anchor = link.partition("#")
        target = page.parent / name if name else page
        if "://" not in link and not (
            target.exists() and (not anchor or anchor in anchors(target))
        ):
            yield link


def test_markdown_links_resolve() -> None:
    pages = [path for path in repository_files() if path.suffix == ".md"]
    assert ROOT / "README.md" in pages
    assert not [(str(page), link) for page in pages for link in broken_links(page)]


def test_link_check_finds_missing_files_and_headings(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("# A title\n[a](page.md#a-title) [b](#other) [c](missing.md) [d](https://x)\n")
    assert list(broken_links(page)) == ["#other", "missing.md"]


def linked_pages(page: Path) -> set[Path]:
    """Return the Markdown pages that a reader reaches with one click, without a built site."""
    names = re.findall(r"\]\(([^):#\s]+\.md)[)#]", read_prose(page))
    return {(page.parent / name).resolve() for name in names}


def test_every_page_is_two_clicks_from_the_readme() -> None:
    """Decisions have an index of their own, which takes a third click."""
    docs = ROOT / "docs"
    pages = {path for path in repository_files() if path.suffix == ".md" and docs in path.parents}
    decisions = {page for page in pages if page.match("decisions/0*")}
    assert docs / "index.md" in linked_pages(ROOT / "README.md")
    assert pages - decisions - linked_pages(docs / "index.md") == {docs / "index.md"}
    assert decisions == linked_pages(docs / "decisions" / "index.md")


def test_every_guarantee_links_to_an_existing_test() -> None:
    page = ROOT / "docs" / "reference" / "guarantees.md"
    guarantees = re.findall(r"(?m)^\* .*(?:\n  .*)*", page.read_text())
    assert guarantees
    for guarantee in guarantees:
        links = re.findall(r"\[`(\w+)`\]\(\.\./\.\./(tests/\S+\.py)\)", guarantee)
        assert links, f"no test for: {guarantee}"
        for name, file in links:
            assert f"def {name}(" in (ROOT / file).read_text(), f"{file} has no {name}"


def test_modules_have_no_import_cycles() -> None:
    """Imports in functions and under TYPE_CHECKING count too."""
    graph = grimp.build_graph("unisono", cache_dir=None)
    imports = {
        name: graph.find_modules_directly_imported_by(name) - {name} for name in graph.modules
    }
    graphlib.TopologicalSorter(imports).prepare()


def test_tests_do_not_use_the_benchmarks() -> None:
    """What both need belongs in `tests/rigs`, and tests of the benchmarks in `bench/tests`."""
    use = re.compile(r"""^\s*(from|import) bench\b|["']bench[./]\w|/ "bench\b""")
    places = [place for place, _ in search(use, "*.py") if place.startswith("tests/")]
    assert not [place for place in places if not place.startswith("tests/tidy/")]


def test_classes_of_the_store_have_unique_names() -> None:
    """The counterparts in `aio` and `sync` count as one class."""
    places: dict[str, set[str]] = {}
    for path in (SOURCE / "store").rglob("*.py"):
        for node in ast.parse(path.read_text()).body:
            if isinstance(node, ast.ClassDef):
                place = str(path.relative_to(SOURCE)).replace("/sync/", "/aio/")
                places.setdefault(node.name.lstrip("_"), set()).add(place)
    assert not {name: found for name, found in places.items() if len(found) > 1}


def test_every_module_has_a_docstring() -> None:
    """Ruff requires one in public modules only."""
    modules = SOURCE.rglob("*.py")
    assert not [str(path) for path in modules if not ast.get_docstring(ast.parse(path.read_text()))]


@pytest.mark.parametrize("tool", GENERATORS)
def test_generated_files_are_current(tool: str) -> None:
    command = [sys.executable, "-m", f"tools.{tool}", "--check"]
    result = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True)
    assert result.returncode == 0, f"run `make rewrite`\n{result.stdout}{result.stderr}"


def test_documented_systemd_units_are_packaged() -> None:
    command = re.compile(r"\b(?:systemctl (?:[a-z-]+ |--now )+|journalctl -u )(unisono[a-z-]*)")
    packaged = {path.stem for path in ROOT.glob("packaging/systemd/*.service")}
    assert not [location for location, match in search(command) if match[1] not in packaged]


def test_debian_packaging_matches_the_project() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    control = (ROOT / "debian" / "control").read_text()
    required = re.findall(r"(?m)^ python3-(\S+) \(>= (\S+)\),", control)
    assert [">=".join(pair).replace("-", "_") for pair in required] == project["dependencies"]
    assert (ROOT / "debian" / "changelog").read_text().split()[1] == f"({unisono.__version__})"


def test_every_dependency_has_a_lower_bound() -> None:
    """`nox -s lowest` would otherwise test a recent version of it."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    declared = chain(project["dependencies"], *project["optional-dependencies"].values())
    assert not [each for each in declared if not re.fullmatch(r"[\w-]+>=[\d.]+", each)]


def test_libraries_of_the_debian_package_are_pinned_for_debian() -> None:
    """`nox -s debian13` would otherwise test them in the version of dev.txt."""
    control = (ROOT / "debian" / "control").read_text().partition("Package:")[2]
    pins = (ROOT / "constraints" / "debian13.txt").read_text().replace("_", "-")
    pinned = re.findall(r"(?m)^(\S+?)(?:-python)?==", pins)
    assert set(re.findall(r"python3-([\w-]+)", control)) <= set(pinned)


def test_one_sentence_says_what_unisono_is() -> None:
    sentence = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["description"]
    assert sentence.startswith("Unisono is ")
    for text in usage(), unisono.__doc__:
        assert " ".join(text.split()).startswith(sentence)
    pages = "README.md", "docs/index.md", "docs/explanation/faq.md"
    for name in *pages, "debian/control", "packaging/man/man1/unisono.1":
        assert sentence in " ".join((ROOT / name).read_text().replace("\\-", "-").split()), name


def test_no_large_files_are_committed() -> None:
    vectors = ROOT / "tests" / "vectors"
    assert not [
        str(path)
        for path in repository_files()
        if path.stat().st_size > (VECTOR_BYTES_MAX if vectors in path.parents else FILE_BYTES_MAX)
    ]


def test_no_empty_files_are_committed() -> None:
    markers = ("py.typed", "__init__.py")
    files = repository_files()
    assert not [str(path) for path in files if not path.stat().st_size and path.name not in markers]


def test_suggested_commands_are_quoted() -> None:
    places = search(re.compile(r'\bf"[^"]*`[a-z][a-z-]* [^`"]*\{'), "*.py")
    assert not [place for place, _ in places if place.startswith("src/")], "use format_command"


def test_every_lint_suppression_gives_a_reason() -> None:
    unexplained = [
        location
        for location, match in search(SUPPRESSION, "*.py")
        if len(match[1].strip()) < REASON_CHARS_MIN
    ]
    assert not unexplained, "add a reason, as in `# noqa: BLE001  # plugins may raise anything`"


def test_no_module_shadows_a_standard_module_in_use() -> None:
    graph = grimp.build_graph("unisono", include_external_packages=True, cache_dir=None)
    used = graph.modules & sys.stdlib_module_names
    assert not [name for name in graph.modules if "." in name and name.rpartition(".")[2] in used]


def test_every_blackbox_requirement_has_a_test() -> None:
    assert set(covering_tests()) == set(REQUIREMENTS)
