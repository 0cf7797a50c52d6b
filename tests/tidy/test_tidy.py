"""The repository's own manners: few checks, each of which has a reason to exist."""

import ast
import re
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path
from types import ModuleType

import pytest

import unisono
from tests.support.requirements import REQUIREMENTS, shown_by

ROOT = Path(__file__).resolve().parents[2]
SOURCE = ROOT / "src" / "unisono"
DOCSTRING_LINES_MAX = 12
BLOB_BYTES_MAX = 256 * 1024
VECTOR_BYTES_MAX = 4 * 1024 * 1024
REASON_CHARS_MIN = 8
HOMELESS = {"utils", "util", "helpers", "helper", "common", "misc"}
"""Names for functions whose home nobody looked for."""
LABELS = ("Interface:", "Corosync:", "See also:", "Invariants:", "Must not:")
GENERATORS = ["draw_states", *sorted(path.stem for path in ROOT.glob("tools/generate_*.py"))]

# Assembled from parts, so that this file does not contain what it looks for.
WORKPLACE = re.compile(
    "|".join(
        (
            r"/(wo" + r"rk|fa" + r"rm)/(main|steering|in|\.library|\.mirror)",
            r"\.\./(sha" + r"red|\.library)",
            r"\b(sub" + r"agents?|Cla" + r"ude|Anth" + r"ropic|LL" + r"M|AI ass" + r"istant)\b",
        )
    ),
    re.IGNORECASE,
)
UNPUBLISHED = re.compile(r"\b(totem|ipc|executive|speed-budget|simulation)\.m" + r"d\b")
"""Notes that a reader cannot open; name the paper, the header or the man page instead."""

FORMER_MODULES = (
    "absence|advice|announce|appending|armour|asking|bound|collector|company|"
    "complaints|counterfeits|desk|director|doors|engine|flight|flow|forgery|gate|"
    "generations|hazard|intake|intruder|keeper|keeper_process|kinds|knock|ledger|"
    "listening|marks|mtu|narration|native|no_ghosts|notary|operators|outages|"
    "outlets|playback|port|problems|questions|reading|reassembly|reception|recording|"
    "repair|rest|resting|ring_store|roll|scene|siege|steadfast_views|tap|telling|"
    "throttle|told|turn|verbs_faults|verbs_looks|verbs_messages|views|waiting|"
    "weather|wiretap"
)
FORMER_CLASSES = (
    "AddressWatch|Adopted|Armour|Arrived|Burglar|Desk|Doors|Engine|FrameCutter|Gate|Given|Guest"
    "|Intake|Intruder|KeyTold|KeyringDesk|Knocker|Letter|Maker|Marked|Notary|Outlets|PathRoom"
    "|Replan|RingStore|Roll|SecurePlan|Shelf|StormKind|Subject|Tale|Tellings?|Vault|Way|Weighed"
)
"""Modules and classes that have the field's standard names now."""
FORMER_NAME = re.compile(rf"(?:\bclass |`)(?:{FORMER_CLASSES})\b|[`/](?:{FORMER_MODULES})\.py\b")
METAPHORS = (
    "rooms?|doors?|door ?plates?|desks?|knock(?:s|ed|ing|er)?|sieges?|weathers?|armou?r(?:ed|s)?"
    "|notar(?:y|ies)|tongues?|storms?|intruders?|burglars?|wiretaps?|flight recorders?"
)
METAPHOR = re.compile(
    rf"\b(?:{METAPHORS})\b|\btest_(?:\w+_)?(?:{METAPHORS})(?:_\w+)?\b", re.IGNORECASE
)
"""Words that a newcomer cannot look up, in prose and in the names of tests."""
QUOTING = {
    "changelog.d/standard-names.changed.md": "says what the former names were",
    "src/unisono/testing/_simulator/plan.py": "a label that seeds dice: another one makes other runs",
    "bench/results.jsonl": "records of former builds",
    "tests/tidy/test_tidy.py": "the list itself",
}
_CODES = r"[A-Z]+\d+(?:,\s*[A-Z]+\d+)*"
IGNORED = re.compile(rf"#\s*(?:type:\s*ignore(?:\[[^\]]*\])?|noqa(?::\s*{_CODES})?)(?![\w-])(.*)")


@cache
def _files() -> list[Path]:
    """Every file that is or could be committed."""
    if not shutil.which("git") or not (ROOT / ".git").exists():
        pytest.skip("not a clone, or no git: nobody can commit here")
    listed = subprocess.run(
        ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"],
        cwd=ROOT,
        check=True,
        capture_output=True,
        text=True,
    ).stdout.split("\0")
    return [ROOT / name for name in listed if name and (ROOT / name).is_file()]


def _texts() -> list[tuple[Path, str]]:
    texts = []
    for path in _files():
        data = path.read_bytes()
        if b"\0" not in data:
            texts.append((path, data.decode(errors="replace")))
    return texts


def _lines_with(pattern: re.Pattern[str]) -> list[str]:
    return [
        f"{path.relative_to(ROOT)}:{number}: {match.group()}"
        for path, text in _texts()
        for number, line in enumerate(text.splitlines(), 1)
        if (match := pattern.search(line))
    ]


PACKAGES = sorted(path.parent.name for path in SOURCE.glob("*/__init__.py"))


@pytest.mark.parametrize("package", PACKAGES)
def test_package_has_a_docstring_of_at_most_twelve_lines(package: str) -> None:
    docstring = ast.get_docstring(ast.parse((SOURCE / package / "__init__.py").read_text()))
    assert docstring, "say in the docstring of __init__.py what the package is for"
    lines = docstring.splitlines()
    assert len(lines) <= DOCSTRING_LINES_MAX
    assert any(line.startswith(LABELS) for line in lines), f"labels: {', '.join(LABELS)}"


def test_module_always_says_what_it_is() -> None:
    mute = [
        str(path.relative_to(ROOT))
        for path in SOURCE.rglob("*.py")
        if not ast.get_docstring(ast.parse(path.read_text()))
    ]
    assert not mute


@pytest.mark.parametrize("tool", GENERATORS)
def test_generated_file_when_generated_again_is_the_same(tool: str) -> None:
    argv = [sys.executable, "-m", f"tools.{tool}", "--check"]
    answer = subprocess.run(argv, cwd=ROOT, check=False, capture_output=True, text=True)
    assert answer.returncode == 0, f"make rewrite\n{answer.stdout}{answer.stderr}"


def test_text_never_names_a_workplace() -> None:
    assert not _lines_with(WORKPLACE)


def test_reference_is_always_to_something_public() -> None:
    assert not _lines_with(UNPUBLISHED)


def _outside_quotes(pattern: re.Pattern[str]) -> list[str]:
    places = ("tests/vectors/", *QUOTING)
    return [line for line in _lines_with(pattern) if not line.startswith(places)]


def test_module_or_class_never_has_its_former_name() -> None:
    former = FORMER_MODULES.split("|")
    assert not [str(path.relative_to(ROOT)) for path in SOURCE.rglob("*.*") if path.stem in former]
    assert not _outside_quotes(FORMER_NAME)


def test_text_never_has_a_metaphor_for_a_standard_term() -> None:
    assert not _outside_quotes(METAPHOR)


def test_unit_that_a_text_tells_to_start_or_read_is_always_packaged() -> None:
    named = re.compile(r"\b(?:systemctl (?:[a-z-]+ |--now )+|journalctl -u )(unisono[a-z-]*)")
    packaged = {path.stem for path in ROOT.glob("packaging/systemd/*.service")}
    assert not [line for line in _lines_with(named) if line.split()[-1] not in packaged]


def test_file_is_small_unless_it_is_a_vector() -> None:
    large = [
        f"{path.relative_to(ROOT)}: {path.stat().st_size} bytes"
        for path in _files()
        if path.stat().st_size
        > (VECTOR_BYTES_MAX if ROOT / "tests" / "vectors" in path.parents else BLOB_BYTES_MAX)
    ]
    assert not large


def test_file_is_empty_only_if_its_name_says_all() -> None:
    """What a command has left behind by mistake is often empty."""
    names = ("py.typed", "__init__.py")
    assert not [
        str(path) for path in _files() if not path.stat().st_size and path.name not in names
    ]


def test_ignored_finding_always_has_a_reason() -> None:
    bare = [
        f"{path.relative_to(ROOT)}:{number}"
        for path, text in _texts()
        if path.suffix in {".py", ".pyi"}
        for number, line in enumerate(text.splitlines(), 1)
        for match in [IGNORED.search(line)]
        if match and "re.compile" not in line and len(match.group(1).strip()) < REASON_CHARS_MIN
    ]
    assert not bare, "write the reason behind the code: `# noqa: BLE001  # a plug-in may raise all`"


def test_file_is_named_after_a_thing() -> None:
    homeless = [
        str(path.relative_to(ROOT)) for path in _files() if HOMELESS & {path.stem, path.parent.name}
    ]
    assert not homeless


def _imported(path: Path) -> set[str]:
    """Top-level names of the modules that a file imports."""
    names = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            names.update(alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            names.add(node.module.partition(".")[0])
    return names


def test_module_is_never_named_like_a_standard_one_in_use() -> None:
    modules = list(SOURCE.rglob("*.py"))
    used = set().union(*map(_imported, modules)) & sys.stdlib_module_names
    named = {path: path.parent.name if path.stem == "__init__" else path.stem for path in modules}
    assert not [str(path.relative_to(ROOT)) for path, name in named.items() if name in used]


def test_requirement_always_has_a_test_and_every_number_is_known() -> None:
    assert set(shown_by()) == set(REQUIREMENTS)


@pytest.mark.parametrize(
    ("module", "page", "elsewhere"),
    [
        (unisono, "python", {"ais", "blocking", "replicated", "sam"}),
        (unisono.ais, "python-ais", {"blocking", "sa"}),
        (unisono.replicated, "python-replicated", set()),
    ],
)
def test_public_name_is_always_in_the_api_reference(
    module: ModuleType, page: str, elsewhere: set[str]
) -> None:
    text = (ROOT / "docs" / "reference" / f"{page}.md").read_text()
    described = set(re.findall(rf":: {module.__name__}\.(\w+)", text))
    assert described == set(module.__all__) - elsewhere
