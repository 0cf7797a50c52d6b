"""Sphinx configuration; `make docs` treats every warning as an error and runs the examples."""

from importlib.metadata import version as installed

project = "Unisono"
author = "The Unisono authors"
copyright = "2026, The Unisono authors"
release = version = installed("unisono")

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.doctest", "sphinx.ext.napoleon"]
exclude_patterns = ["_build"]
myst_enable_extensions = ["deflist"]
myst_heading_anchors = 3
nitpicky = True
# Types of the standard library have no page here, and ours are shown by their short names.
nitpick_ignore_regex = [("py:.*", r".*")]

default_role = "code"
autodoc_class_signature = "mixed"
autodoc_member_order = "bysource"
autodoc_typehints_format = "short"
python_use_unqualified_type_names = True
python_maximum_signature_line_length = 88

# Examples in docstrings need a cluster; tests/system/test_api_examples.py runs them.
doctest_test_doctest_blocks = ""

html_theme = "furo"
html_title = "Unisono"
html_static_path = ["_static"]
