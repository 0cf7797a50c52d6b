"""A Promela model of the replication protocol, and the program that checks it. See README.md."""
