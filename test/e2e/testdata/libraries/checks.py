"""Usage: python checks.py CHECK, with REDIS_ADDRESS=host:port. Each check imports only its own library."""

import contextlib
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import redis

URL = "redis://" + os.environ["REDIS_ADDRESS"]


def together(count, task):
    with ThreadPoolExecutor(10) as pool:
        return list(pool.map(lambda _: task(), range(count)))


def check_lock():
    a, b = (redis.from_url(URL).lock("lock", timeout=1) for _ in range(2))
    assert a.acquire() and a.extend(60)
    assert not b.acquire(blocking_timeout=1.5)
    a.release()
    assert b.acquire(blocking=False) and b.reacquire()
    assert a.acquire(blocking_timeout=5), "the lock did not expire"
    with contextlib.suppress(redis.exceptions.LockNotOwnedError):
        b.release()
    assert a.owned(), "a former holder released the lock"


def check_limits():
    import limits

    limiter = limits.strategies.FixedWindowRateLimiter(limits.storage.storage_from_string(URL))
    limit = limits.parse("100/minute")
    assert sum(together(150, lambda: limiter.hit(limit, "user"))) == 100
    assert 0 < limiter.get_window_stats(limit, "user").reset_time - time.time() <= 61


def check_django():
    from django.conf import settings
    from django.core.cache import cache

    settings.configure(CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL}})
    assert cache.add("count", 0) and not cache.add("count", 5)
    assert sorted(together(100, lambda: cache.incr("count"))) == list(range(1, 101))
    cache.set("a", "old")
    cache.set_many({"a": "new", "b": "new"}, timeout=60)
    assert cache.get_many(["a", "b"]) == {"a": "new", "b": "new"} and 0 < cache.ttl("b") <= 60
    assert cache.delete_many(["a", "b"]) == 2


def contend():
    """Prints each interval, in Unix milliseconds, in which this thread was entitled to the lock."""
    lease, client = 2, redis.from_url(URL)
    while True:
        time.sleep(random.uniform(0, 0.05))
        with contextlib.suppress(redis.RedisError):
            lock, sent = client.lock("python-lock", timeout=lease), time.time()
            if not lock.acquire(blocking=False):
                continue
            start = time.time()
            # A few holders outlive their lease, and then try to release the lock of the next holder.
            time.sleep(lease + 0.1 if random.random() < 0.02 else 0.05)
            os.write(1, b"interval %d %d\n" % (start * 1000, min(time.time(), sent + lease) * 1000))
            lock.release()


{"redis-py": check_lock, "limits": check_limits, "django-redis": check_django, "contend": lambda: together(6, contend)}[sys.argv[1]]()
