"""The features that the other benchmarks leave out, each at a usual size and at ten times that."""
