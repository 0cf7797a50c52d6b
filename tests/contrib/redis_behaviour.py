"""What django-redis does. `hosted/django_redis_checks.py` confirms it on a real Redis.

A lock check takes a function that creates locks of one name, one that returns their remaining
seconds, and the module with the exceptions.
"""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

KEYS = ["a", "ab", "ac", "a*", "a!", "a]", "a-", "a\\", "a.b/c", "b", "Ab"]
PATTERNS = {
    "*": KEYS,
    "a": ["a"],
    "?": ["a", "b"],
    "*b*": ["ab", "a.b/c", "b", "Ab"],
    "a.*": ["a.b/c"],
    "a\\*": ["a*"],
    "a\\": ["a\\"],
    "a[b-c]": ["ab", "ac"],
    "a[c-b]": ["ab", "ac"],
    "[^a]b": ["Ab"],
    "a[!b]": ["a!", "ab"],
    "a[\\]\\-]": ["a]", "a-"],
    "a[b": ["ab"],
    "a[]": [],
}


def check_exclusion(create: Any, ttl: Any, errors: Any) -> None:
    rival = create(blocking_timeout=0.02, sleep=0.01)
    with create() as lock:
        assert lock.owned() and rival.locked() and not rival.owned() and ttl() is None
        assert not lock.acquire(blocking=False) and not rival.acquire()
        assert not create(blocking=False).acquire() and not create().acquire(blocking_timeout=0)
        for call in rival.__enter__, rival.release, lock.reacquire, lambda: lock.extend(1):
            with pytest.raises(errors.LockError):
                call()
    assert not lock.locked() and not lock.owned()
    with pytest.raises(ValueError, match="lock"):
        lock.release()


def check_extension(create: Any, ttl: Any, _: Any) -> None:
    with create(timeout=1000) as lock:
        assert lock.extend(2000) and round(ttl(), -3) == 3000
        assert lock.extend(2000, replace_ttl=True) and round(ttl(), -3) == 2000
        assert lock.reacquire() and round(ttl(), -3) == 1000


def check_expiry(create: Any, _: Any, errors: Any) -> None:
    abandoned = create(timeout=0.05)
    assert abandoned.acquire()
    with create(blocking_timeout=60) as successor:
        assert not abandoned.owned()
        for call in abandoned.reacquire, lambda: abandoned.extend(1), abandoned.release:
            with pytest.raises(errors.LockNotOwnedError):
                call()
        assert successor.owned()
        with pytest.raises(errors.LockError) as caught:
            abandoned.release()
        assert not isinstance(caught.value, errors.LockNotOwnedError)


def check_handover(create: Any, *_: Any) -> None:
    with ThreadPoolExecutor(1) as pool:
        with create() as lock:
            assert pool.submit(lock.release).exception()
        shared = create(thread_local=False)
        assert shared.acquire()
        pool.submit(shared.release).result()
    assert create().acquire(blocking=False, token="task")
    shared.local.token = b"task"
    shared.release()


LOCK_CHECKS = [check_exclusion, check_extension, check_expiry, check_handover]
