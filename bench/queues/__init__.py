"""`Queue` beside the libraries for jobs that its users would otherwise pick."""
