"""The rows, with one module for each area. The command finds every function marked with `row`."""
