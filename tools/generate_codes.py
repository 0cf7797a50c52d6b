"""Generate docs/reference/codes.md from the table of conditions.

Usage: python -m tools.generate_codes [--check]
"""

import sys
from string import Formatter

from tools.pages import REFERENCE, finish
from unisono._base.conditions import Code

TARGET = REFERENCE / "codes.md"
HEAD = """\
<!-- Written by tools/generate_codes.py from the table of conditions; do not edit. -->
# Codes of reasons and warnings

A member or daemon reports each reason and warning as an object with a `code`, a `text` and the
`fields` from which the text is made. Let scripts test the code: a text may change with any release,
and a later release may add codes and fields.

```json
{"code": "single_copy", "fields": {"member": "node1"},
 "text": "only node1 has the latest writes, until the other voter has caught up"}
```

| Command with `--json` | Keys |
|---|---|
| `unisono status` | `store.reasons`, `store.warnings`, `store.left_out`, `self_check.conditions`; only the code in `store.codes`, `store.waits` and `services` |
| `unisono admin status` | `reasons`, `warnings`, `left_out` |
| `unisono ais status` | `ais.conditions.reasons`, `ais.conditions.warnings` |
| `unisono doctor` | The `code` of each finding that comes from one of these or concerns fencing; all have a `cause` |

The first reason is the cause. A field `cause` holds a further such object.

| Code | Text, with its fields |
|---|---|
"""  # noqa: E501  a table's row cannot be wrapped


def row(code: Code) -> str:
    """Format a code as a Markdown table row."""
    parts = Formatter().parse(code.template)
    text = "".join(literal + (f"{{{field}}}" if field else "") for literal, field, _, _ in parts)
    return f"| `{code}` | {text} |\n"


if __name__ == "__main__":
    sys.exit(finish({TARGET: HEAD + "".join(map(row, Code))}))
