"""Administration of a member's store: status, changes of voters, backups and offline repair."""
