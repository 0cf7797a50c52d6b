"""The client library for the AIS services."""
