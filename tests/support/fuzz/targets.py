"""All fuzz targets by name."""

from __future__ import annotations

from tests.support.fuzz import (
    backup_targets,
    core_target,
    file_targets,
    json_targets,
    remote_targets,
    search_targets,
    store_targets,
    wire_targets,
)

TARGETS = {
    **wire_targets.TARGETS,
    **remote_targets.TARGETS,
    **core_target.TARGETS,
    **file_targets.TARGETS,
    **backup_targets.TARGETS,
    **store_targets.TARGETS,
    **json_targets.TARGETS,
    **search_targets.TARGETS,
}
