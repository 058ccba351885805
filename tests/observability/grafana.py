#!/usr/bin/env python3
"""Asks a Grafana that has the dashboards of deploy/grafana for the data of each panel, and takes
screenshots. It fails if a dashboard is absent or is not the one in deploy/grafana, or if a query has no
data, unless panels.py says why it may have none. `make grafana-test GRAFANA=URL` runs it.
"""

import argparse
import base64
import json
import os
import pathlib
import subprocess
import sys
import time
import urllib.parse

from panels import NO_CHECKPOINT, NO_LOSS, ONE_RANK, PHASE, QUIET, dashboards, filled, panels, without_data
from tools import Failed, get, need
from tools.prometheus import Prometheus

# The uid in deploy/grafana/provisioning/datasources.
DATA = "api/datasources/proxy/uid/prometheus"
# A unit of the grid, and what Grafana has above the panels.
UNIT, TOP = 38, 160


def newest(prometheus, began, ended):
    """The run of the time range that was seen last."""
    found = {one["metric"]["run"]: one["values"][-1][0] for one in prometheus.over("finetune_run_info", began, ended)}
    if not found:
        raise Failed("there is no run in the time range; --minutes sets it")
    return max(found, key=found.get)


def differences(url, headers):
    """Panels whose queries in this Grafana are not those in deploy/grafana."""
    for ours in dashboards():
        theirs = json.loads(get(f"{url}/api/dashboards/uid/{ours['uid']}", headers))["dashboard"]
        queries = [{panel["title"]: [query["expr"] for query in panel["targets"]] for panel in panels(each)}
                   for each in (ours, theirs)]
        for title in sorted(queries[0].keys() | queries[1].keys()):
            if queries[0].get(title) != queries[1].get(title):
                yield f"{ours['title']} / {title}: not as in deploy/grafana"


def screenshots(url, headers, run, began, ended, folder):
    """Writes RUN-DASHBOARD.png for each dashboard; returns what is wrong with the pages."""
    pages = []
    for one in dashboards():
        query = urllib.parse.urlencode({"var-run": run, "var-phase": PHASE, "from": int(began * 1000),
                                        "to": int(ended * 1000), "theme": "dark", "refresh": ""})
        pages.append({
            "name": f"{run}-{one['title'].lower()}",
            "url": f"{url}/d/{one['uid']}?kiosk&{query}",
            "titles": [filled(panel["title"], run) for panel in one["panels"] if panel["type"] != "row"],
            "height": TOP + UNIT * max(panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in one["panels"]),
        })
    folder.mkdir(parents=True, exist_ok=True)
    request = json.dumps({"headers": headers, "folder": str(folder), "pages": pages})
    script = pathlib.Path(__file__).with_name("screenshots.mjs")
    return subprocess.run(["node", script], input=request, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", required=True, help="address of Grafana, such as http://127.0.0.1:3000")
    parser.add_argument("--screenshots", type=pathlib.Path, metavar="DIR", help="folder for RUN-DASHBOARD.png")
    parser.add_argument("--run", help="name of the run; without it, the one that was seen last")
    parser.add_argument("--minutes", type=int, default=15, help="time range, until now (default: 15)")
    parser.add_argument("--token", default=os.environ.get("GRAFANA_TOKEN"), help="service account token; or GRAFANA_TOKEN")
    parser.add_argument("--user", default=os.environ.get("GRAFANA_USER"), help="NAME:PASSWORD; or GRAFANA_USER")
    given = parser.parse_args()
    url, headers = given.url.rstrip("/"), {}
    if given.token:
        headers["Authorization"] = f"Bearer {given.token}"
    elif given.user:
        headers["Authorization"] = "Basic " + base64.b64encode(given.user.encode()).decode()
    ended = time.time()
    began = ended - given.minutes * 60
    prometheus = Prometheus(f"{url}/{DATA}", headers)
    try:
        run = given.run or newest(prometheus, began, ended)
        wrong = list(differences(url, headers))
        for query, reason in without_data(prometheus, run, began, ended, QUIET | NO_LOSS | NO_CHECKPOINT | ONE_RANK):
            print(f"{query}: no data: {reason or 'WRONG'}")
            wrong += [] if reason else [f"{query}: no data"]
    except (Failed, OSError, ValueError) as error:
        sys.exit(f"{error}\nIs {url} the address of a Grafana, and does it admit you? --token or --user is for one that asks")
    if given.screenshots:
        need({os.environ.get("CHROMIUM", "chromium"): "chromium"})
        wrong += screenshots(url, headers, run, began, ended, given.screenshots.resolve())
        print(f"screenshots: {given.screenshots}")
    if wrong:
        sys.exit("\n".join(wrong))
    print(f"{url} has data of {run} in all panels")


if __name__ == "__main__":
    main()
