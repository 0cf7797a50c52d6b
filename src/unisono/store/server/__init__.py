"""A member of the store: its replica, the gateway for clients, administration and expiry."""
