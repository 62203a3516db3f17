"""Renders the Helm chart without a cluster."""

import json
import subprocess

from tests.support.programs import require_helm
from tests.support.repo import ROOT

CHART = ROOT / "cluster-configs" / "helm"
NAMESPACE = "shop"


class RefusedError(Exception):
    """Helm has failed, with this output."""


def helm(*arguments, values=None):
    done = subprocess.run(
        [require_helm(), *arguments, "--namespace", NAMESPACE, "--values", "-"],
        input=json.dumps(values or {}), capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    if done.returncode:
        raise RefusedError(done.stdout + done.stderr)
    return done.stdout
