"""The dashboards: the types of Grafana's own package @grafana/schema, and what each panel has."""

import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

from common import DEPLOY, TARGET, Skipped, check, complaints, known_flags, output

TYPESCRIPT = "typescript@7.1.2"
DASHBOARDS = sorted((DEPLOY / "grafana" / "dashboards").glob("*.json"))


@check
def dashboards_have_the_types():
    """Dashboards: follow the types of Grafana's schema, up to the version that compose runs."""
    if not (shutil.which("node") and shutil.which("npm")):
        raise Skipped("node and npm are not installed")
    version = re.search(r"image: grafana/grafana:(\S+)", (DEPLOY / "compose.yaml").read_text())[1]
    folder = (TARGET / "deploy-check" / "dashboards").resolve()
    for old in folder.glob("*.ts"):
        old.unlink()
    shutil.copytree(Path(__file__).with_name("schema"), folder, dirs_exist_ok=True)
    # The package may not be available for every version of the image, so an earlier one may stand in.
    output("npm", "install", "--silent", "--no-audit", "--no-fund", "--no-save", "--prefix", folder,
           f"@grafana/schema@<={version}", TYPESCRIPT)
    for path in DASHBOARDS:
        (folder / f"{path.stem}.ts").write_text(
            f'import type {{ Typed }} from "./types";\nexport const dashboard: Typed = {path.read_text()};\n')
    return complaints("node", folder / "node_modules/typescript/bin/tsc", "--project", folder, cwd=folder)


@check
def panels_are_explained():
    """Dashboards: each panel has a description, with flags that exist, and a query."""
    for path in DASHBOARDS:
        for each in json.loads(path.read_text())["panels"]:
            for panel in [each] if each["type"] != "row" else each["panels"]:
                place = f"{path.name}: {panel['title']}"
                if len(panel["description"]) < 15:
                    yield f"{place} has no description"
                named = set(re.findall(r"--([a-z][a-z-]+)", panel["description"]))
                for flag in sorted(named - known_flags("coordinator")):
                    yield f"{place} names --{flag}, which coordinator does not have"
                if not panel["targets"]:
                    yield f"{place} has no query"


@check
def panels_fit_their_sources() -> Iterator[str]:
    """Dashboards: no query depends on the name of the scrape job."""
    for path in DASHBOARDS:
        for each in json.loads(path.read_text())["panels"]:
            for panel in [each] if each["type"] != "row" else each["panels"]:
                place = f"{path.name}: {panel['title']}"
                queries = " ".join(target["expr"] for target in panel["targets"])
                if re.search(r'\bjob=~?"', queries):
                    yield f"{place} selects a job, which the Prometheus Operator names after the Service"
