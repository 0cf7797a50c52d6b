"""The marks of every test that boots guests."""

import pytest

MARKS = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(3600)]
