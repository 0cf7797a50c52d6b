"""The parts of the tooz driver."""
