"""The loader, which is the only class that every Celery process takes from its environment."""

from celery.loaders.app import AppLoader


class Loader(AppLoader):
    """Makes Celery accept `unisono://` URLs without `broker_transport`.

    Select it with the environment variable `CELERY_LOADER=unisono.contrib.celery:Loader`. Celery
    imports it before it reads any setting, and that import registers the transport. Otherwise it is
    the loader that applications have by default.
    """
