"""The conformance application with one bug for each rule of the checker."""

import shop
from shop import wsgi

from unisono import blocking

__all__ = ["wsgi"]


def put(name):
    if name.endswith("-1"):
        raise blocking.Unavailable("deliberately")


shop.carts.get = lambda _user: "another user's"
shop.visits.add = lambda add=shop.visits.add: add(2)
shop.invoice_lock = shop.cluster.lock("invoice", shared=True)
blocking.Acquisition.open = lambda _held, name, kind: shop.cluster.open(name, kind)
shop.orders.put = put
