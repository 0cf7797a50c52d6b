"""Over libqb's protocol: a `send` of a large message that is cancelled or times out.

What should happen: the connection goes on; see `tests.system.hard.aio_cancel`.

    python -m tests.system.hard.qb_cancel                                        half a minute, as root
"""

from tests.system.hard.aio_cancel import talk
from tests.system.hard.lab import Lab, arguments, say


def main() -> None:
    arguments(__doc__).parse_args()
    with Lab(2) as lab:
        lab.form()
        for size in (400_000, 20_000):
            say(size, "bytes:", lab.client(1, talk, "qb", 10, size).result())
        say(lab.log(1))


if __name__ == "__main__":
    main()
