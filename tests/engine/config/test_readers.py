"""Tests that the daemon uses every key that the reference calls supported."""

import ast
from collections.abc import Iterable
from dataclasses import fields, is_dataclass
from pathlib import Path

import unisono
from unisono._base.config import log_settings
from unisono._base.config.directive import Status
from unisono.engine.config import settings
from unisono.engine.config.schema import SECTIONS

SOURCE = Path(unisono.__file__).parent
PARSER = SOURCE / "engine/config"
REPORTERS = ("cmap_keys.py", "status.py", "metrics.py")
"""Modules that only display settings, which does not give a key any effect."""
USED_BY_THE_PARSER = {
    "totem.version": "load.py",
    "totem.ip_version": "nodes.py",
    "totem.clear_node_high_bit": "nodes.py",
    "totem.token_coefficient": "timers.py",
    "totem.token_retransmits_before_loss_const": "timers.py",
    "totem.secauth": "security.py",
    "totem.interface.knet_transport": "links.py",
    "logging.subsys": "key_map.py",
    "logging.name": "key_map.py",
}
"""Keys from which other settings are derived, or which are only validated, and the module."""


def syntax_nodes(files: Iterable[Path]) -> list[ast.AST]:
    return [node for file in files for node in ast.walk(ast.parse(file.read_text()))]


def keys_read_by_the_daemon() -> set[str]:
    """Return the keys that set a field which code outside the parser reads."""
    files = [
        file
        for package in ("engine", "_daemon", "blackbox")
        for file in (SOURCE / package).rglob("*.py")
        if file.parent not in (PARSER, SOURCE / "engine/commands") and file.name not in REPORTERS
    ]
    read = {
        node.attr
        for node in syntax_nodes(files)
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load)
    }
    classes = filter(is_dataclass, (vars(settings) | vars(log_settings)).values())
    return {
        field.metadata["directive"]
        for cls in classes
        for field in fields(cls)
        if "directive" in field.metadata and field.name in read
    }


def test_every_supported_key_has_a_reader() -> None:
    supported = {
        # The subsections of `logging` override its keys, and fill the same fields.
        f"{'logging' if path.startswith('logging.') else path}.{key.name}"
        for path, section in SECTIONS.items()
        for key in section.keys.values()
        if key.status is Status.SUPPORTED
    }
    assert supported - keys_read_by_the_daemon() == USED_BY_THE_PARSER.keys()
    for path, module in USED_BY_THE_PARSER.items():
        nodes = syntax_nodes([PARSER / module])
        strings = {node.value for node in nodes if isinstance(node, ast.Constant)}
        assert path.rpartition(".")[2] in strings, path
