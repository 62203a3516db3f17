"""Fake completions, clocks, networks and workers for tests of the replica."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Sequence
from typing import Any

from raftkv.seams import Failure
from raftkv.types import Configuration, Member, MemberRole, NodeId


class FakeCompletion:
    """Stores its result, and rejects a second one."""

    __test__ = False

    def __init__(self) -> None:
        self.answers: list[Any] = []

    def resolve(self, results: Sequence[object]) -> None:
        assert not self.answers, "answered twice"
        self.answers.append(list(results))

    def fail(self, failure: Failure) -> None:
        assert not self.answers, "answered twice"
        self.answers.append(failure)

    @property
    def answer(self) -> Any:
        assert len(self.answers) == 1, f"{len(self.answers)} answers"
        return self.answers[0]


class FakeNetwork:
    def __init__(self) -> None:
        self.sent: list[tuple[NodeId, int, bytes]] = []
        self.announced: list[tuple[int, bytes]] = []
        self.flushes = 0

    def send(self, node: NodeId, kind: int, body: bytes) -> None:
        self.sent.append((node, kind, body))

    def flush(self) -> None:
        self.flushes += 1

    def announce(self, kind: int, body: bytes) -> None:
        self.announced.append((kind, body))


class StepWorker:
    """Runs a job only when the test asks for it."""

    def __init__(self) -> None:
        self.jobs: deque[tuple[Callable[[], Any], Callable[[Any], None]]] = deque()

    def submit(self, job: Callable[[], Any], done: Callable[[Any], None]) -> None:
        self.jobs.append((job, done))

    def run_one(self) -> None:
        job, done = self.jobs.popleft()
        outcome: Any
        try:
            outcome = job()
        except Exception as error:
            outcome = error
        done(outcome)

    def run_all(self) -> None:
        while self.jobs:
            self.run_one()


def members(*names: str, learners: Container[str] = ()) -> Configuration:
    """Return a configuration of voters and learners without addresses."""
    roles = {name: MemberRole.LEARNER if name in learners else MemberRole.VOTER for name in names}
    listed = (Member(id=NodeId(name), client="", peer="", role=roles[name]) for name in names)
    return Configuration("c" * 32, tuple(listed))
