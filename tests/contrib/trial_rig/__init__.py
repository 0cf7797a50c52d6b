"""What the trials of real applications share: their servers, processes and faults."""
