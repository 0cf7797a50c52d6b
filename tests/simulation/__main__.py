"""The entry point of `make sim`."""

import sys

from tests.simulation.main import main

sys.exit(main())
