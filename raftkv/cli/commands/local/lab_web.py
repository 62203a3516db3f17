"""`raftkv lab --web`: the lab, controlled from a browser.

Wires together the parts in raftkv/lab and shuts them down.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from raftkv.admin.pages import BEAT_S
from raftkv.cli.commands.local.lab_view import LabView
from raftkv.lab.checker import Check
from raftkv.lab.cluster import LabCluster
from raftkv.lab.explanations import TruncationTracker
from raftkv.lab.http import LabHttpServer
from raftkv.lab.load import LabLoad
from raftkv.lab.manual_faults import ManualFaults
from raftkv.lab.narration import Narration
from raftkv.lab.page_state import LabPageState
from raftkv.lab.replay_file import Recording, saved_run
from raftkv.lab.reports import Reports
from raftkv.lab.scenarios import Scenario
from raftkv.lab.web_control import InteractiveRun, WebControl


class WebLab:
    """Runs the lab and serves its web page.

    Args:
        cluster: The cluster, not yet started.
        load: The client load, not yet started.
        view: Prints the same events in the terminal.
        source: Random generator.
        scenarios: Scenarios that the page offers.
        saved: File to save the replay to at the end, or None.

    Attributes:
        run: The run; the caller starts and stops its cluster.
    """

    def __init__(
        self, cluster: LabCluster, load: LabLoad, view: LabView, *, source: random.Random,
        scenarios: Sequence[Scenario], saved: Path | None,
    ) -> None:  # fmt: skip
        self._narration = Narration(view)
        self.run = InteractiveRun(cluster, load, self._narration, source=source, hold_s=0.0)
        self._saved = saved
        self._reports = Reports(cluster.nodes)
        self._manual_faults = ManualFaults(cluster, self._reports, self._narration, load.fill_logs)
        self._control = WebControl(self.run, self._manual_faults, self._narration, scenarios)
        self._truncations = TruncationTracker()
        self._reports.heard = self._on_report
        self._recording = Recording()
        picture = LabPageState(
            cluster, load, self._reports, self._narration, self._control, self._recording
        )
        self._site = LabHttpServer(cluster.page_port, picture, self._control, self._recording)

    def _on_report(self, node: str, report: dict[str, Any]) -> None:
        given_up = self._truncations.see(node, report)
        if given_up:
            self._narration.report_event("log", given_up)

    async def lead(self, clients: int) -> list[Check]:
        """Serve the page until the lab ends; return the consistency check results.

        Raises:
            OSError: The page cannot be served, or the replay cannot be written.
            RaftKvError: The cluster failed.
        """
        listening = asyncio.create_task(self._reports.listen())
        try:
            async with self._site.serve():
                self._narration.report_event("page", f"open {self._site.url} in a browser")
                try:
                    return await self._control.lead(clients)
                finally:
                    # Let the final events reach open pages and the recording.
                    await asyncio.sleep(2 * BEAT_S)
        finally:
            # Do this before the cluster stops, because undoing a fault may start a node.
            self._manual_faults.close()
            listening.cancel()
            await asyncio.gather(listening, return_exceptions=True)
            if self._saved is not None:
                self._saved.write_bytes(saved_run(self._recording.packed()))
                self._narration.report_event(
                    "saved", f"the run is in {self._saved}, and replays in any browser"
                )
