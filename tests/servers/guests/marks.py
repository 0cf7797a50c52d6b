"""The marks of every test that boots guests."""

import pytest

MARKS = [
    pytest.mark.slow,
    pytest.mark.root,
    pytest.mark.alone,
    pytest.mark.rotate(6, group="guests"),
    pytest.mark.timeout(3600),
]
