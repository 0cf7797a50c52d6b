"""The `celery.commands` entry point, through which `celery` and Flower learn of `unisono://`.

Importing the package registers the transport's name. Every `celery` command does that, whichever
broker it uses, so neither the package nor this module may import the client.
"""

import click

command = click.Command("unisono", hidden=True, help="Makes Celery accept unisono:// URLs.")
