"""The one member that the processes of a host share, and that they start on demand."""
