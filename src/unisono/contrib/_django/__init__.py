"""The parts of the Django cache backend that do not need Django."""
