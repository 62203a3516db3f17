"""Checks the steps of an aggregation against the schema, and chains their stages."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.option_reader import shown
from raftkv.kv.state.system.indexes import Schema
from raftkv.search.aggregation import stages
from raftkv.search.aggregation.expressions import parse_expression
from raftkv.search.aggregation.reducers import Reduction, parse_reduction
from raftkv.search.aggregation.values import Stream
from raftkv.search.query.aggregate_options import AggregateOptions, Apply, Arrange, Group
from raftkv.search.reply import Allowance
from raftkv.search.steps import Steps

KEY: Final = b"__key"
SCORE: Final = b"__score"
# Limit: the operands in all expressions of a request.
_OPERANDS_MAX: Final = 32768


class Pipeline:
    """The stages of one aggregation.

    Attributes:
        implied: The properties that a step reads from the documents, although LOAD omits them.
        skipped: The rows that `LIMIT 0 0` has counted.
    """

    def __init__(
        self,
        schema: Schema,
        options: AggregateOptions,
        memory: Allowance,
        draw: Callable[[int], int],
    ) -> None:
        self.implied: list[bytes] = []
        self.skipped = 0
        self._options, self._memory, self._draw = options, memory, draw
        self._loadable = {KEY, *(field.name for field in schema.fields)}
        self._is_open = options.loads_all
        self._known: set[bytes] = set()
        self._stages: list[Callable[[Stream], Stream]] = []
        self._operands = 0

    def prepare(
        self, provided: Collection[bytes], available: Collection[bytes] = ()
    ) -> Steps[None]:
        """Parse the steps, or raise `CommandError`.

        Args:
            provided: The properties that the query puts into each row.
            available: Those that it puts there only if a step reads them.
        """
        self._loadable.update(available)
        self._known = {*provided, *self._options.loaded}
        for step in self._options.steps:
            if isinstance(step, Apply):
                yield from self._add_expression(step)
            elif isinstance(step, Group):
                yield from self._add_group(step)
            else:
                self._add_arrangement(step)

    def run(self, rows: Stream) -> Stream:
        for stage in self._stages:
            rows = stage(rows)
        return rows

    def _read(self, names: Iterable[bytes]) -> None:
        for name in names:
            if name not in self._known and name in self._loadable:
                self._known.add(name)
                self.implied.append(name)
            elif name not in self._known and not self._is_open:
                raise CommandError(f"ERR Property `{shown(name)}` not loaded nor in pipeline")

    def _add_expression(self, step: Apply) -> Steps[None]:
        expression = yield from parse_expression(step.text, self._options.parameters)
        self._operands += expression.operands
        if self._operands > _OPERANDS_MAX:
            raise CommandError(f"ERR an aggregation can have at most {_OPERANDS_MAX} operands")
        self._read(expression.names)
        if step.name is None:
            self._stages.append(partial(stages.filtered, expression=expression))
        else:
            self._known.add(step.name)
            self._stages.append(
                partial(stages.applied, expression=expression, name=step.name, memory=self._memory)
            )

    def _add_group(self, step: Group) -> Steps[None]:
        self._read(step.names)
        reductions: dict[bytes, Reduction] = {}
        for kind, arguments, name in step.reducers:
            if name in reductions or name in step.names:
                raise CommandError(f"ERR Property `{shown(name)}` specified more than once")
            reductions[name] = parse_reduction(kind, arguments, self._draw)
            self._read(reductions[name].names)
            yield 10 + len(step.names) // 16
        self._known, self._loadable, self._is_open = {*step.names, *reductions}, set(), False
        self._stages.append(
            partial(stages.grouped, names=step.names, reductions=reductions, memory=self._memory)
        )

    def _add_arrangement(self, step: Arrange) -> None:
        self._read(step.order)
        if not step.page:
            self._stages.append(self._counted)
        elif step.order:
            self._stages.append(
                partial(stages.ordered, order=step.order, page=step.page, memory=self._memory)
            )
        else:
            self._stages.append(partial(stages.limited, page=step.page))

    def _counted(self, rows: Stream) -> Stream:
        for row in rows:
            self.skipped += not isinstance(row, int)
            yield row if isinstance(row, int) else 1
