"""The replicated store: dicts, queues, locks and leases."""
