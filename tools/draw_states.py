"""Generate the ring's state diagram and transition table in docs/explanation.

Usage: python -m tools.draw_states [--check]

Only the layout is specified by hand. A state without a position or a transition without a route is
an error, so the diagram cannot get out of date.
"""

import sys
from collections import defaultdict
from collections.abc import Iterator
from xml.sax.saxutils import escape

from tools.pages import ROOT, fill_parts, finish
from unisono.engine.totem import TABLE, Input, State

FOLDER = ROOT / "docs" / "explanation"
WIDTH, HEIGHT = 960, 540
BOX_WIDTH, BOX_HEIGHT = 150, 46
LABEL_HEIGHT = 15

POSITIONS: dict[State, tuple[int, int]] = {
    State.STARTING: (270, 50),
    State.GATHER: (270, 220),
    State.COMMIT: (720, 220),
    State.RECOVERY: (720, 460),
    State.OPERATIONAL: (270, 460),
    State.LEFT: (720, 50),
}
# The arrow's points, followed by its label position (x, y of the first line, anchor).
Route = tuple[list[tuple[int, int]], tuple[int, int, str]]
ROUTES: dict[tuple[State, State], Route] = {
    (State.STARTING, State.GATHER): ([(270, 73), (270, 197)], (280, 130, "start")),
    (State.OPERATIONAL, State.GATHER): ([(240, 437), (240, 243)], (230, 320, "end")),
    (State.GATHER, State.GATHER): (
        [(195, 210), (150, 210), (150, 230), (195, 230)],
        (142, 184, "end"),
    ),
    (State.GATHER, State.COMMIT): ([(345, 208), (645, 208)], (485, 182, "middle")),
    (State.COMMIT, State.GATHER): ([(645, 232), (345, 232)], (485, 250, "middle")),
    (State.COMMIT, State.RECOVERY): ([(740, 243), (740, 437)], (750, 340, "start")),
    (State.RECOVERY, State.RECOVERY): (
        [(795, 450), (835, 450), (835, 470), (795, 470)],
        (770, 502, "start"),
    ),
    (State.RECOVERY, State.OPERATIONAL): ([(645, 460), (345, 460)], (495, 480, "middle")),
    (State.RECOVERY, State.GATHER): ([(660, 437), (330, 243)], (515, 330, "start")),
}


def arrows() -> dict[tuple[State, State], list[Input]]:
    """Group the transition table's inputs by source and target state."""
    grouped: dict[tuple[State, State], list[Input]] = defaultdict(list)
    for (state, trigger), (target, _) in TABLE.items():
        grouped[state, target].append(trigger)
    return grouped


def text(x: int, y: int, content: str, anchor: str, css_class: str) -> str:
    return (
        f'<text x="{x}" y="{y}" text-anchor="{anchor}" class="{css_class}">{escape(content)}</text>'
    )


def boxes() -> Iterator[str]:
    for state in State:
        x, y = POSITIONS[state]
        left, top = x - BOX_WIDTH // 2, y - BOX_HEIGHT // 2
        yield (
            f'<rect x="{left}" y="{top}" width="{BOX_WIDTH}" height="{BOX_HEIGHT}" rx="10" '
            f'class="state{" working" if state is State.OPERATIONAL else ""}"/>'
        )
        yield text(x, y + 6, state.name, "middle", "name")


def lines() -> Iterator[str]:
    leaving = []
    for (state, target), inputs in arrows().items():
        if target is State.LEFT:
            leaving.append(f"{state.name} ({', '.join(i.value for i in inputs)})")
            continue
        points, (x, y, anchor) = ROUTES[state, target]
        path = " ".join(f"{px},{py}" for px, py in points)
        yield f'<polyline points="{path}" class="arrow" marker-end="url(#head)"/>'
        for number, trigger in enumerate(inputs):
            yield text(x, y + number * LABEL_HEIGHT, trigger.value, anchor, "label")
    x, y = POSITIONS[State.LEFT]
    yield text(x, y + 42, "from " + ", ".join(leaving[:2]) + ",", "middle", "label")
    for number in range(2, len(leaving), 2):
        label = ", ".join(leaving[number : number + 2])
        yield text(x, y + 42 + number // 2 * LABEL_HEIGHT, label, "middle", "label")


def drawing() -> str:
    return f"""\
<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" role="img">
<title>States of a ring member and what moves it between them</title>
<!-- Written by tools/draw_states.py from unisono.engine.totem.ring; do not edit. -->
<style>
text {{ font-family: sans-serif; fill: #1b2a38; }}
.name {{ font-size: 16px; font-weight: bold; }}
.label {{ font-size: 12.5px; }}
.state {{ fill: #eef3f8; stroke: #33536f; stroke-width: 2; }}
.working {{ fill: #d9f0dd; stroke: #2e7d4f; }}
.arrow {{ fill: none; stroke: #33536f; stroke-width: 1.6; }}
</style>
<defs><marker id="head" viewBox="0 0 10 10" refX="9" refY="5" markerWidth="8" markerHeight="8"
 orient="auto-start-reverse"><path d="M0,0 L10,5 L0,10 z" fill="#33536f"/></marker></defs>
<rect width="{WIDTH}" height="{HEIGHT}" fill="#ffffff"/>
{chr(10).join(lines())}
{chr(10).join(boxes())}
</svg>
"""


def table() -> str:
    rows = [
        f"| {state.name} | {trigger.value} | {target.name} | `{action.__name__}` |"
        for (state, trigger), (target, action) in TABLE.items()
    ]
    head = [
        "| state | input | next state | action |",
        "|---|---|---|---|",
    ]
    return "\n".join([*head, *rows]) + "\n"


if __name__ == "__main__":
    page = fill_parts(FOLDER / "ring.md", "transitions", lambda _: table())
    sys.exit(finish({FOLDER / "ring-states.svg": drawing(), FOLDER / "ring.md": page}))
