"""Distributed lock with fencing tokens.

SET NX PX acquires the lock with a random token, and a script releases it only if that token
still matches. The lock expires if its holder crashes. A slow holder may not notice the expiration,
so each acquisition also gets an increasing fencing token, and the protected resource rejects
tokens older than the newest one that it has seen.

Run: make run   (in another terminal)
     target/python/bin/python examples/lock.py [host:port]
"""

import time
import uuid
from concurrent.futures import ThreadPoolExecutor

from connect import connect, until

ACQUIRE = """
    if not redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then
        return false
    end
    return redis.call('INCR', KEYS[2])
"""
RELEASE = """
    if redis.call('GET', KEYS[1]) == ARGV[1] then
        return redis.call('DEL', KEYS[1])
    end
    return 0
"""
EXTEND = """
    if redis.call('GET', KEYS[1]) == ARGV[1] then
        return redis.call('PEXPIRE', KEYS[1], ARGV[2])
    end
    return 0
"""


class Lock:
    def __init__(self, client, name, milliseconds):
        self.milliseconds = milliseconds
        self.token = uuid.uuid4().hex
        # The hash tag puts the lock and its fencing counter in one slot.
        self.keys = [f"example:lock:{{{name}}}", f"example:lock:{{{name}}}:fence"]
        self.acquire_script = client.register_script(ACQUIRE)
        self.release_script = client.register_script(RELEASE)
        self.extend_script = client.register_script(EXTEND)

    def try_acquire(self):
        """Returns the fencing token, or None if the lock is already held."""
        return self.acquire_script(self.keys, [self.token, self.milliseconds])

    def acquire(self):
        while (fence := self.try_acquire()) is None:
            time.sleep(0.005)
        return fence

    def release(self):
        """Releases the lock. Returns False if this instance no longer held it."""
        return self.release_script(self.keys[:1], [self.token]) == 1

    def extend(self):
        """Resets the lock's TTL. Returns False if this instance no longer held it."""
        return self.extend_script(self.keys[:1], [self.token, self.milliseconds]) == 1


class StaleFencingToken(Exception):
    """The lock has expired and another client has acquired it since."""


class Account:
    """The protected resource. Its read-modify-write is not atomic."""

    def __init__(self):
        self.balance = 0
        self.fence = 0

    def deposit(self, amount, fence):
        if fence < self.fence:
            raise StaleFencingToken
        self.fence = fence
        balance = self.balance
        time.sleep(0.001)
        self.balance = balance + amount


def main():
    client = connect()
    client.delete(*Lock(client, "account", 1).keys)

    account = Account()

    def worker(number):
        for _ in range(10):
            lock = Lock(client, "account", 30_000)
            account.deposit(1, lock.acquire())
            assert lock.release()
        return number

    with ThreadPoolExecutor(8) as workers:
        assert list(workers.map(worker, range(8))) == list(range(8))
    assert account.balance == 80, f"{account.balance} of 80 deposits were applied"

    # The lock of a slow holder expires. It can no longer extend, release or write.
    slow, other = Lock(client, "account", 30), Lock(client, "account", 30_000)
    stale_fence = slow.acquire()
    until("the lock expires", lambda: other.try_acquire() is not None)
    assert not slow.extend() and not slow.release(), "another client holds the lock"
    assert other.extend() and slow.try_acquire() is None
    assert other.release() and not other.release()

    third = Lock(client, "account", 30_000)
    account.deposit(1, third.acquire())
    try:
        account.deposit(1, stale_fence)
        raise AssertionError("a stale fencing token was accepted")
    except StaleFencingToken:
        assert account.balance == 81
    assert third.release()

    print("lock: 8 workers acquired the lock 80 times, and a stale holder was fenced off")


if __name__ == "__main__":
    main()
