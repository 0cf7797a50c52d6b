"""What clients and members share: their protocol, and the encodings of keys and values."""
