"""Operating system services that need nothing specific to Linux, and so are open to clients."""
