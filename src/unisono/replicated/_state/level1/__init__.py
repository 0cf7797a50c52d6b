"""What replays the data of format level 1, and converts it at the first view of level 2."""
