"""redis-py cluster client over TLS: `tls.py HOST PORT CA CERTIFICATE KEY`."""

import sys

from redis.cluster import RedisCluster

host, port, ca, certificate, key = sys.argv[1:]
client = RedisCluster(
    host=host, port=int(port), decode_responses=True,
    ssl=True, ssl_ca_certs=ca, ssl_certfile=certificate, ssl_keyfile=key,
)
for number in range(100):
    assert client.set(f"tls:py:{number}", number)
found = [client.get(f"tls:py:{number}") for number in range(100)]
assert found == [str(number) for number in range(100)]
print(len(found), "keys")
