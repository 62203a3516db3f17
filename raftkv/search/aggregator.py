"""Answers FT.AGGREGATE, FT.HYBRID and FT.CURSOR, with all rows or with one page of them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import TYPE_CHECKING

from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import OK
from raftkv.search.aggregation.pipeline import Pipeline
from raftkv.search.aggregation.values import Stream
from raftkv.search.cursors import Cursor, Cursors, write_row
from raftkv.search.query.aggregate_options import AggregateOptions, CursorOptions
from raftkv.search.query.hybrid_options import HybridOptions
from raftkv.search.query.options import RESULTS_MAX
from raftkv.search.reply import Allowance, ReplyMemory, SearchReply
from raftkv.search.requests import Request
from raftkv.search.steps import Steps

if TYPE_CHECKING:
    from raftkv.search.contents.index import Index


class Aggregator:
    """Executes the aggregations of one node, and owns their cursors."""

    def __init__(
        self,
        memory: ReplyMemory,
        draw: Callable[[int], int],
        now_ms: Callable[[], int],
        discard: Callable[[Steps[None]], None],
    ) -> None:
        self.cursors = Cursors(draw, discard)
        self._memory, self._draw, self._now_ms = memory, draw, now_ms

    def aggregate(
        self, index: Index, request: Request, options: AggregateOptions, reply: SearchReply
    ) -> Steps[object]:
        from raftkv.search.contents.aggregate import aggregated

        with closing(Allowance(self._memory, request.reader.user_name)) as memory:
            pipeline = Pipeline(index.schema, options, memory, self._draw)
            rows = yield from aggregated(index, request.query or b"", options, pipeline, memory)
            reply.has_begun = True
            if options.page_rows:
                return (yield from self._open_cursor(rows, request, options, reply))
            count = yield from _write_all(reply, rows)
            reply.end_rows(count or pipeline.skipped, count)
        return reply.parts

    def combine(
        self, index: Index, request: Request, options: HybridOptions, reply: SearchReply
    ) -> Steps[object]:
        from raftkv.search.contents.hybrid import combined

        with closing(Allowance(self._memory, request.reader.user_name)) as memory:
            pipeline = Pipeline(index.schema, options, memory, self._draw)
            total, rows = yield from combined(
                index, request.query or b"", options, pipeline, memory
            )
            reply.has_begun, reply.wraps_rows = True, False
            count = yield from _write_all(reply, rows)
            # The clock counts whole milliseconds, so the duration is rounded up.
            reply.end_hybrid(total, count, self._now_ms() - request.since_ms + 1)
        return reply.parts

    def _open_cursor(
        self, rows: Stream, request: Request, options: AggregateOptions, reply: SearchReply
    ) -> Steps[object]:
        # Even a short cursor counts, because there may be many.
        memory = Allowance(self._memory, request.reader.user_name, free_bytes=0)
        cursor = Cursor(request, memory, options.page_rows, options.idle_ms)
        return self._page(cursor, cursor.page_rows, reply, rows)

    def use_cursor(
        self, request: Request, options: CursorOptions, reply: SearchReply
    ) -> Steps[object]:
        if options.deletes:
            self.cursors.delete(options.cursor_id, request.owner)
            return OK
        cursor = self.cursors.take(options.cursor_id, request.owner)
        reply.has_begun = True
        count = options.page_rows or cursor.page_rows
        return (yield from self._page(cursor, count, reply, iter(())))

    def _page(self, cursor: Cursor, count: int, reply: SearchReply, new: Stream) -> Steps[object]:
        """Add `new` rows to a cursor, and reply with its next page. A failure ends the cursor."""
        cursor_id = 0
        try:
            for row in new:
                if isinstance(row, int):
                    yield row
                else:
                    cursor.add(row)
                    yield 2 + len(row) // 2
            count = min(count, len(cursor))
            yield from cursor.write(reply, count)
            reply.end_rows(count, count)
            cursor_id = self.cursors.keep(cursor, self._now_ms()) if len(cursor) else 0
        finally:
            if not cursor_id:
                self.cursors.free(cursor)
        reply.add_cursor(cursor_id)
        return reply.parts


def _write_all(reply: SearchReply, rows: Stream) -> Steps[int]:
    """Add the rows to a reply, and return their number."""
    count = 0
    for row in rows:
        if isinstance(row, int):
            yield row
        elif (count := count + 1) > RESULTS_MAX:
            raise CommandError(f"ERR a reply can have at most {RESULTS_MAX} rows")
        else:
            yield from write_row(reply, row)
    return count
