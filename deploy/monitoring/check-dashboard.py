#!/usr/bin/env python3
"""Runs every query of dashboard.json against Prometheus and reports those that fail or return no data.

    deploy/monitoring/check-dashboard.py http://localhost:9090 JOB [METRIC…]

Queries that use one of the given METRICs are ignored. Exits with 1 if any other query is reported.
"""

import json
import pathlib
import re
import sys
import urllib.error
import urllib.parse
import urllib.request

server, job, *optional_metrics = sys.argv[1:]
dashboard = json.loads(pathlib.Path(__file__).with_name("dashboard.json").read_text())


def queries(panels):
    for panel in panels:
        yield from (target["expr"] for target in panel.get("targets", []))
        yield from queries(panel.get("panels", []))


def run_query(query):
    """Returns an error message, or None if the query returns data."""
    # Substitute Grafana's template variables.
    query = query.replace("$job", job).replace("$__rate_interval", "1m")
    query = re.sub(r"\$\{?\w+(:\w+)?\}?", ".*", query)
    url = f"{server}/api/v1/query?" + urllib.parse.urlencode({"query": query})
    try:
        response = json.load(urllib.request.urlopen(url))
    except urllib.error.HTTPError as error:
        return json.load(error)["error"]
    return None if response["data"]["result"] else "no data"


expressions = list(queries(dashboard["panels"]))
failures = [f"{query}: {failure}" for query in expressions if (failure := run_query(query))]
failures = [failure for failure in failures if not any(metric in failure for metric in optional_metrics)]
print("\n".join(failures) if failures else f"{len(expressions)} dashboard queries checked")
sys.exit(bool(failures))
