"""Writes the plain manifests from the Helm chart, and the chart's copy of the alert rules.

    python -m tests.tools.manifests

It needs HELM_OF_TESTS.
"""

import re
import shutil
import tempfile
from pathlib import Path

from tests.support.deploy.chart import CHART, helm

NAMES = ("disruption-budget.yaml", "services.yaml", "statefulset.yaml")
HEAD = "# Written from the Helm chart by `python -m tests.tools.manifests`.\n"
OMITTED = "# omitted"
# Released manifests must apply to their running clusters: selectors and claim templates cannot
# change, and their Secret has no further users.
PLAIN = {
    "labels": "app.kubernetes.io/name: raftkv",
    "metadata": "name: raftkv{{ with last . }}-{{ . }}{{ end }}",
    "image": "image: raftkv",
    "addresses": "$(RAFTKV_NODE_ID).$(DOMAIN):7001",
    **dict.fromkeys(("prepare", "furtherVolumes", "fixedValues", "owner"), OMITTED),
    **dict.fromkeys(("nodeSettings", "furtherMounts"), f"\n{OMITTED}"),
}


def generated():
    """Return the text of each file, by its path."""
    files = {CHART / "files/alerts.yml": (CHART.parent / "monitoring/alerts.yml").read_text()}
    with tempfile.TemporaryDirectory() as work:
        chart = shutil.copytree(CHART, Path(work, "chart"))
        for path in list(chart.glob("templates/[!_]*")):
            if path.name not in NAMES:
                path.unlink()
        # Of two definitions, that in the file with the earlier name holds.
        (chart / "templates/_0.tpl").write_text(
            "".join(f'{{{{ define "raftkv.{key}" }}}}{PLAIN[key]}{{{{ end }}}}' for key in PLAIN)
        )
        for name in NAMES:
            text = helm("template", "raftkv", chart, "--show-only", f"templates/{name}")
            text = re.sub(rf"(?m)^ *(# Source: .*|{OMITTED})\n", "", text).removeprefix("---\n")
            text = re.sub(r"\n+(?=---\n|\Z)", "\n", text)
            files[CHART.parent / "kubernetes" / name] = HEAD + text
    return files


if __name__ == "__main__":
    for path, text in generated().items():
        path.write_text(text)
