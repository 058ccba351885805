"""The queries of the dashboards in deploy/grafana: which of them have no data, and why some may have none."""

import json
import re

from tools import ROOT

FOLDER = ROOT / "deploy/grafana/dashboards"
PHASE = "forward_backward"  # The value of the variable `phase`.

OF_CANDIDATES = ("Validation loss of each candidate", "Progress of each candidate", "Workers of each candidate",
                 "Candidates by state")

# Why a panel, `panel: legend` for one of its queries, or an annotation may have no data.
QUIET = {
    **dict.fromkeys(("Utilisation", "Memory used", "Temperature", "Power", "Last XID error"),
                    "needs a GPU, and some the DCGM exporter"),
    **dict.fromkeys(OF_CANDIDATES, "the run has no candidates"),
    "State: coordinator down": "the coordinator answers, or its run is over",
    "State: {{state}}": "the coordinator is down",
    **dict.fromkeys(("Stage", "This stage"), "the job has ended"),
    "Alerts": "no alert is firing",
    "Age of the last step and of the last checkpoint: checkpoint in the bucket": "the run is in no bucket",
    "Stop reason": "the run has not stopped",
    "Learning rate: all groups": "the groups differ",
    "Learning rate: {{group}}": "all groups have the same rate",
    "Speed-up": "the run is too short to be timed",
    "Earlier holders of ranks": "no rank has changed hands",
    "Failed calls": "no call has failed",
    "Calls per second": "there was no call in the last minute",
    "Mean time of a call": "there was no call in the last 5 minutes",
    "Restarts: coordinator restarted": "the coordinator was not restarted",
    "Best epoch: new best epoch": "no epoch has ended",
}
NO_LOSS = dict.fromkeys(
    ("Recoveries by cause", "Mean recovery time", "Recoveries: recovered: {{cause}}"), "no worker was lost")
NO_CHECKPOINT = dict.fromkeys(
    ("Checkpoint size", "Age of the last step and of the last checkpoint: checkpoint"), "there is no checkpoint yet")
ONE_RANK = {"Scaling efficiency": "the run has one rank"}


def dashboards():
    return [json.loads(path.read_text()) for path in sorted(FOLDER.glob("*.json"))]


def panels(dashboard):
    """All panels, those in collapsed rows too."""
    return [panel for each in dashboard["panels"] for panel in [each, *each.get("panels", [])] if panel["type"] != "row"]


def filled(text, run, seconds=600):
    """A query or a title with values for its variables."""
    values = {"__range": f"{max(int(seconds), 1)}s", "run": run, "rank": ".*", "phase": PHASE}
    return re.sub(r"\$(\w+)", lambda name: values.get(name[1], name[0]), text)


def without_data(prometheus, run, began, ended, reasons):
    """Each query that has no data at any time of the range, with the reason if there is one."""
    for dashboard in dashboards():
        queries = [(panel["title"], query["legendFormat"], query["expr"])
                   for panel in panels(dashboard) for query in panel["targets"]]
        queries += [(note["name"], note["titleFormat"], note["expr"]) for note in dashboard["annotations"]["list"]]
        for title, legend, expr in queries:
            if not prometheus.over(filled(expr, run), began, ended):
                place = f"{title}: {legend}"
                yield f"{dashboard['title']} / {place}", reasons.get(title) or reasons.get(place)
