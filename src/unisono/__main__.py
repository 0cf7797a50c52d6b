"""`python -m unisono`, which is the same as the `unisono` command."""

import sys

from unisono.cli.main import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
