"""Promela models of replication and fencing, and the program that checks them. See README.md."""
