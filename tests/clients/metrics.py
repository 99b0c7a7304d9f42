"""Scrapes and parses an OpenMetrics endpoint, and prints the samples with the given names.

usage: metrics.py URL NAME…
"""

import sys
import urllib.request

from prometheus_client.openmetrics.parser import text_string_to_metric_families

url, *names = sys.argv[1:]
with urllib.request.urlopen(url) as reply:
    assert reply.headers["Content-Type"].startswith("application/openmetrics-text"), reply.headers
    families = list(text_string_to_metric_families(reply.read().decode()))

for family in families:
    assert family.documentation, family
    for sample in family.samples:
        if sample.name in names:
            labels = " ".join(f"{name}={value}" for name, value in sample.labels.items())
            print(sample.name, labels, sample.value)
