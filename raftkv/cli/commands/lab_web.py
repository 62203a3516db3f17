"""`raftkv lab --web`: the lab that visitors of a page lead.

Puts its parts together and ends them. What they do is in raftkv/lab.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from raftkv.cli.commands.lab_view import View
from raftkv.lab.checker import Check
from raftkv.lab.cluster import LabCluster
from raftkv.lab.explanations import Witness
from raftkv.lab.http import LabSite
from raftkv.lab.load import LabLoad
from raftkv.lab.manual_faults import Hands
from raftkv.lab.narration import Book
from raftkv.lab.page_state import LabPicture
from raftkv.lab.replay_file import Recording, saved_run
from raftkv.lab.reports import Reports
from raftkv.lab.scenarios import Scenario
from raftkv.lab.web_session import Guide, GuidedRun
from raftkv.observe.pages import BEAT_S


class WebLab:
    """One lab with its page.

    Args:
        cluster: Not started.
        load: Not started.
        view: Tells the same story in the terminal.
        source: Decides what is left to chance.
        scenarios: Those that the page leads through.
        saved: Where the run is written in the end; None for nowhere.

    Attributes:
        run: For whoever starts and ends the cluster.
    """

    def __init__(
        self, cluster: LabCluster, load: LabLoad, view: View, *, source: random.Random,
        scenarios: Sequence[Scenario], saved: Path | None,
    ) -> None:  # fmt: skip
        self._book = Book(view)
        self.run = GuidedRun(cluster, load, self._book, source=source, hold_s=0.0)
        self._saved = saved
        self._hands = Hands(cluster, self._book, load.fill_logs)
        self._guide = Guide(self.run, self._hands, self._book, scenarios)
        self._witness = Witness()
        self._reports = Reports(cluster.nodes)
        self._reports.heard = self._hear
        self._recording = Recording()
        picture = LabPicture(cluster, load, self._reports, self._book, self._guide, self._recording)
        self._site = LabSite(cluster.page_port, picture, self._guide, self._recording)

    def _hear(self, node: str, report: dict[str, Any]) -> None:
        given_up = self._witness.see(node, report)
        if given_up:
            self._book.tell("log", given_up)

    async def lead(self, clients: int) -> list[Check]:
        """Serve the page until the run is to end; return the verdict.

        Raises:
            OSError: The page cannot be served, or the run not be written.
            RaftKvError: The cluster failed.
        """
        listening = asyncio.create_task(self._reports.listen())
        try:
            async with self._site.serve():
                self._book.tell("page", f"open {self._site.url} in a browser")
                try:
                    return await self._guide.lead(clients)
                finally:
                    # Open pages, and the recording, shall have the end of the story.
                    await asyncio.sleep(2 * BEAT_S)
        finally:
            # Before the cluster ends: what is taken back may start a node.
            self._hands.close()
            listening.cancel()
            await asyncio.gather(listening, return_exceptions=True)
            if self._saved is not None:
                self._saved.write_bytes(saved_run(self._recording.packed()))
                self._book.tell("saved", f"the run is in {self._saved}, and replays in any browser")
