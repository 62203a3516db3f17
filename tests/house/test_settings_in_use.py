"""A setting that nothing reads is a promise that nothing keeps."""

from __future__ import annotations

import re

import pytest

from raftkv.config.loader import SETTINGS
from tests.support.repo import modules

OWN = {
    "raftkv.config.schema",
    "raftkv.config.loader",
    "raftkv.config.validation",
    "raftkv.deploy.cluster_files",
}
CODE = "\n".join(
    path.read_text(encoding="utf-8") for name, path in modules().items() if name not in OWN
)
# Read from the config, or from a section of it that was handed on.
READ = set(re.findall(r"\b(?!self\b)\w+(?=\.(\w+))", CODE))


@pytest.mark.parametrize("key", sorted(SETTINGS))
def test_a_setting_is_read_somewhere(key: str) -> None:
    assert key.partition(".")[2] in READ
