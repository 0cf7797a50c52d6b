"""Tables in the output of commands."""

from collections.abc import Iterable

from rich.cells import cell_len, set_cell_size

from unisono._os.command import printable


def format_table(rows: Iterable[Iterable[object]]) -> list[str]:
    """Return one line for each row, with aligned columns. Scripts rely on no cell being cut."""
    cells = [[printable(str(cell)) for cell in row] for row in rows]
    widths = [max(map(cell_len, column)) for column in zip(*cells, strict=True)]
    return ["  ".join(map(set_cell_size, row, widths)).rstrip() for row in cells]
