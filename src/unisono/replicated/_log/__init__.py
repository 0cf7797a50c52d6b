"""The replicated log: its protocol, its storage and the driver that connects them."""
