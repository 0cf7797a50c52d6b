"""`unisono admin`: inspects, backs up and repairs the data of replicated objects and locks."""
