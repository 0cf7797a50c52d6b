"""`unisono doctor`: check the daemons of this host, and suggest a fix for each problem."""
