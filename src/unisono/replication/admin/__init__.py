"""Administration of a replicated log."""
