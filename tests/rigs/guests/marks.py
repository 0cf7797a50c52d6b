"""The marks of every test that boots guests."""

import pytest

ROTATION = pytest.mark.rotate(6, group="guests")
"""The rotation of the tests that need the whole machine for minutes."""
MARKS = [
    pytest.mark.slow,
    pytest.mark.root,
    pytest.mark.alone,
    ROTATION,
    pytest.mark.timeout(3600),
]
