"""The trials of the growth test: one request each, which is measured at two sizes."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from typing import NamedTuple

from raftkv.kv.catalog.table import ROWS, Row
from raftkv.kv.state.system.script_cache import digest_of
from raftkv.server.commands.bounds import GUARDED
from raftkv.server.commands.registry import HANDLERS
from tests.support.growth.bench import Bench, Request, words_of
from tests.support.growth.scenes import INDEX, SCENES, VECTOR, Scene
from tests.support.growth.wide import WIDE, widened
from tests.support.server.harness import Client
from tests.support.sweep import large_states
from tests.support.sweep.cases import Case, Words, cases_of
from tests.support.sweep.examples import LIBRARY, SCRIPT, type_of
from tests.tools.bench import large_cases

_ROWS = {row.name: row for row in ROWS}
_ELEMENTS = 1000
_REPETITIONS = 400
_ARGUMENT_BYTES = 6000
# The table's examples of these commands would fail here, or do too little.
_EXAMPLES = {
    "EXEC": ["EXEC"],
    "AUTH": ["AUTH other any"],
    # The table's script is cached already.
    "SCRIPT|LOAD": ["SCRIPT LOAD @new-script"],
    "EVAL": ["EVAL return(1) 1 k:1 m", "EVAL @new-script 0"],
    "FT.CREATE": ["FT.CREATE new ON HASH PREFIX 1 new: SCHEMA f TAG"],
    "FT.DROPINDEX": ["FT.DROPINDEX i", "FT.DROPINDEX i DD"],
    "FT.INFO": ["FT.INFO i"],
    "FT.SEARCH": ["FT.SEARCH i @f:{f1}", "FT.SEARCH i * LIMIT 0 1"],
    "FT.CURSOR": ["FT.CURSOR READ i @cursor", "FT.CURSOR DEL i @cursor"],
    "FT.HYBRID": ["FT.HYBRID i SEARCH * VSIM @v $v PARAMS 2 v @vector"],
}
# What a command needs apart from its keys, by its name, or else by its container or its group.
# These requests fail if their work is already done.
_DOCUMENTS = [(b"HSET", b"doc:%d" % n, b"f", b"f%d" % n, b"v", VECTOR) for n in range(3)]
_SCRIPTS = [(b"SCRIPT", b"LOAD", SCRIPT), (b"FUNCTION", b"LOAD", LIBRARY)]
_NEEDS: dict[str, Sequence[Request]] = {
    **dict.fromkeys(
        ("ACL", "AUTH", "CLIENT|KILL"), ("ACL SETUSER other reset on nopass ~k:* +get +mget",)
    ),
    **dict.fromkeys(("scripting", "KV|EVAL", "KV|EVAL_RO"), _SCRIPTS),
    "FUNCTION|LOAD": ["FUNCTION DELETE second"],
    "search": [INDEX, *_DOCUMENTS],
    "FT.CREATE": ["FT.DROPINDEX new"],
    "FT.ALIASADD": [INDEX, "FT.ALIASDEL alias"],
    "FT.ALIASDEL": [INDEX, "FT.ALIASADD alias i"],
    **dict.fromkeys(("MOVE", "COPY"), ("SELECT 1", "DEL k:1 k:new", "SELECT 0")),
    **dict.fromkeys(("SAVE", "RAFT|SNAPSHOT"), ("INCR unsaved",)),
    "RAFT|CACHE": ["RAFT CACHE ADD 14 page: 1000000"],
}
# The commands whose examples work on a whole collection, although their reply is short.
_WHOLE = re.compile(
    r"SORT.*|[SZ](UNION|INTER|DIFF).*|ZRANGESTORE|ZREMRANGEBY(SCORE|LEX)|GEO(SEARCH|RADIUS).*"
    r"|XTRIM|XGROUP\|DELCONSUMER"
)
_WHOLE_OPTIONS = {b"MAXLEN", b"MINID", b"DELREF", b"ACKED"}
# The same for one kind of value. The size of a removed stream is summed over its groups.
_LINEAR_ON = {"many consumers": ("DEL", "UNLINK", "XPENDING"), "many groups": ("DEL", "UNLINK")}
# The requests whose job grows in every scene: they go through a view of the whole store, through
# the changes since a revision, or through a whole index.
_OVER_ALL_STATE = re.compile(
    r"KEYS|CLUSTER COUNTKEYSINSLOT|SAVE|RAFT SNAPSHOT|RAFT BACKUP BEGIN|KV (GET|RANGE) .*REV"
    r"|FT\.\w+ i (SEARCH )?\*"
)
# What the measured connection sends first.
_PRELUDES = {"EXEC": ["MULTI", "SET k:1 m"], "DISCARD": ["MULTI"]}


class Setting(NamedTuple):
    """The state of a node and of the measured connection, which many trials share.

    Attributes:
        size: The smaller of the two sizes.
        scene: Is checked after its trials.
    """

    name: str
    size: int
    build: Callable[[Bench, int], object] = lambda _bench, _size: None
    scene: Scene | None = None

    def connect(self, bench: Bench, size: int) -> Client:
        return bench.connect() if self.scene is None else self.scene.connect(bench, size)


class Trial(NamedTuple):
    """One request in one setting.

    Attributes:
        prepare: Creates the keys of the request and whatever else it needs, and returns it.
        may_grow: The job grows with the size, so the cost may be in proportion.
        spoils: The setting must be built again afterwards.
        may_fail: The request counts even if it gets an error.
    """

    setting: Setting
    row: Row
    label: str
    prepare: Callable[[Bench, Client, int], Sequence[bytes]]
    may_grow: bool = True
    spoils: bool = False
    may_fail: bool = True

    def __str__(self) -> str:
        return f"{self.setting.name}: {self.label}"

    @property
    def is_priced(self) -> bool:
        """Whether only its price stands between the request and the limit on memory."""
        name = self.row.name.lower()
        is_logged = name.endswith("publish")
        is_unguarded = name in HANDLERS and name not in GUARDED and not is_logged
        return is_unguarded and self.setting.name.endswith(" arguments")

    @property
    def changes_connection(self) -> bool:
        name = self.row.name
        own = ("CLIENT|REPLY", "CLIENT|TRACKING", "KV|UNWATCH", "RAFT|GATEWAY", "RAFT|BACKUP")
        return "stateful" in self.row.traits or name in own


def row_of(words: Sequence[bytes]) -> Row:
    return _ROWS.get(b"|".join(words[:2]).decode("latin-1")) or _ROWS[words[0].decode()]


def _label(words: Words) -> str:
    return " ".join(repr(word[:24])[2:-1] for word in words[:12])


@cache
def _examples() -> list[Case]:
    return [
        case
        for row in ROWS
        for case in (
            [Case(row, words_of(line), ()) for line in _EXAMPLES[row.name]]
            if row.name in _EXAMPLES
            else cases_of(row, varied=False)
        )
    ]


_FILLERS: dict[bytes, Callable[[Bench], object]] = {
    b"@lease": lambda bench: bench.load("KV LEASE GRANT 9000000")[0],
    b"@new-lease": lambda bench: 1_000_000 + bench.store.applied_index,
    b"@session": lambda bench: bench.load("KV SESSION OPEN TTL 9000000")[0],
    b"@cursor": lambda bench: bench.load("FT.AGGREGATE i * LOAD 1 @f WITHCURSOR COUNT 1")[0][1],
    b"@new-script": lambda bench: b"return -%d" % bench.store.applied_index,
    b"@vector": lambda _: VECTOR,
}
_FILLERS |= {b"<%b>" % name[1:]: fill for name, fill in _FILLERS.items()}


def _prepared(case: Case, keys: Sequence[Request], bench: Bench, client: Client) -> Words:
    row = case.row
    names = (row.name, row.name.partition("|")[0], row.group)
    bench.ask(*next((_NEEDS[name] for name in names if name in _NEEDS), ()), *keys)
    if row.group == "search":
        bench.settle()
    bench.ask(*_PRELUDES.get(row.name, ()), client=client)
    values = {word: _FILLERS[word](bench) for word in _FILLERS.keys() & set(case.words)}
    filled = {word: b"%d" % one if type(one) is int else one for word, one in values.items()}
    return tuple(filled.get(word, word) for word in case.words)


def _with_keys(case: Case, bench: Bench, client: Client, _size: int = 0) -> Words:
    keys = ["DEL k:1 k:2 k:new", *case.fixtures()] if case.keys else []
    return _prepared(case, keys, bench, client)


def _in_scenes() -> Iterator[Trial]:
    """Every example among many things of each kind."""
    for name, scene in SCENES.items():
        setting = Setting(name, scene.size, scene.build, scene)
        linear, ending = scene.linear.split(), scene.ended_by.split()
        for case in _examples():
            row, label = case.row, _label(case.words)
            is_linear = row.name in linear or "|".join(label.split()[:2]) in linear
            may_grow = is_linear or bool(_OVER_ALL_STATE.match(label))
            yield Trial(
                setting, row, label, partial(_with_keys, case), may_grow, row.name in ending
            )
        for line in scene.products:
            yield _wide(setting, line)


def _on_large_values() -> Iterator[Trial]:
    """Every example on each kind of large value that its keys can hold."""
    plain = {case.words for case in _examples()}

    def build(state: large_states.State, bench: Bench, size: int) -> None:
        bench.load(*state.requests(size))

    def prepare(case: Case, bench: Bench, client: Client, _size: int) -> Words:
        return _prepared(case, large_states.RESET, bench, client)

    for name, state in large_states.STATES.items():
        if state.kind == "keys":
            continue
        setting = Setting(name, _ELEMENTS, partial(build, state))
        for command, requests in large_states.requests_for(state).items():
            row = _ROWS[command]
            for words in requests:
                if len(words) < large_states.REPEATS // 20:
                    # The job of a type's own commands includes each element that they touch.
                    has_long = not name.startswith(("many", "expiring")) and row.group != "generic"
                    is_whole = _WHOLE.fullmatch(command) or _WHOLE_OPTIONS.intersection(words)
                    is_whole = is_whole or command in _LINEAR_ON.get(name, ())
                    may_grow = has_long or words not in plain or bool(is_whole)
                    case = Case(row, words, ())
                    yield Trial(setting, row, _label(words), partial(prepare, case), may_grow)


def _wide(setting: Setting, line: str) -> Trial:
    row = row_of(widened(line, 1))
    keys = tuple((key, type_of(row)) for key in (b"k:1", b"k:2") if key.decode() in line)

    def prepare(bench: Bench, client: Client, size: int) -> Words:
        return _with_keys(Case(row, widened(line, size), keys), bench, client)

    return Trial(setting, row, line, prepare, spoils=True, may_fail=row.name in _LIMITED)


# These take only a few arguments, and refuse more.
_LIMITED = ("CONFIG|SET", "RAFT|CONFIG", "RAFT|GATEWAY", "RAFT|ON", "KV|LEASE", "KV|SESSION")


def _with_many_arguments() -> Iterator[Trial]:
    setting = Setting("many arguments", _REPETITIONS)
    for line in WIDE.strip().splitlines():
        yield _wide(setting, line.strip())


def _large_cases() -> Iterator[Trial]:
    """Many arguments and a large collection together."""

    def build(data_set: large_cases.DataSet, bench: Bench, size: int) -> None:
        bench.load(*large_cases.loads_of(data_set, size))

    def prepare(line: str, bench: Bench, _client: Client, size: int) -> list[bytes]:
        source = b"return(#ARGV)"
        bench.load("DEL k new b2", "SELECT 1", "DEL k", "SELECT 0", "COPY a k")
        values = {
            "{digest}": [digest_of(source)],
            # Each is repeated, so that even the smaller union is too large to be remembered.
            "{days}": [b"day:%d" % (1 + day) for day in range(size // 100)] * 4,
        }
        if "{digest}" in line:
            bench.load((b"SCRIPT", b"LOAD", source))
        if "{dump}" in line:
            values["{dump}"] = bench.load("DUMP a")
        return large_cases.request_of(line, range(size), values)

    for name, data_set in large_cases.DATA_SETS.items():
        # An element of a document has hundreds of bytes.
        size = _ELEMENTS // (20 if name.startswith("json") else 1)
        setting = Setting(f"large {name}", size, partial(build, data_set))
        for line in large_cases.lines_of(data_set):
            row = row_of(line.encode().split())
            spoils = " equal " in line or (name == "keys" and bool(row.logged))
            yield Trial(setting, row, line, partial(prepare, line), spoils=spoils)


def _with_odd_sizes() -> Iterator[Trial]:
    """Every example with surplus arguments, and with each argument in turn made long."""

    def surplus(case: Case, bench: Bench, client: Client, size: int) -> Words:
        words = _with_keys(case, bench, client)
        return words + words[-1:] * size

    def lengthened(case: Case, at: int, bench: Bench, client: Client, size: int) -> Words:
        words = _with_keys(case, bench, client)
        return (*words[:at], (words[at] * size)[:size], *words[at + 1 :])

    setting = Setting("surplus arguments", _REPETITIONS)
    for case in _examples():
        yield Trial(setting, case.row, _label(case.words), partial(surplus, case))
    setting, seen = Setting("long arguments", _ARGUMENT_BYTES), set()
    for case in _examples():
        for at in range(1 + case.row.name.count("|"), len(case.words)):
            if not case.words[at].isupper() and (known := case.words[: at + 1]) not in seen:
                seen.add(known)
                label = f"{_label(case.words)} (argument {at})"
                yield Trial(setting, case.row, label, partial(lengthened, case, at))


@cache
def all_trials() -> list[Trial]:
    """Return all trials, with those of one setting together."""
    return [
        *_with_many_arguments(),
        *_large_cases(),
        *_with_odd_sizes(),
        *_on_large_values(),
        *_in_scenes(),
    ]


def commands_without_wide_case() -> list[str]:
    """Return the commands that take any number of arguments, and that no trial gives many."""
    repeated = large_cases.REPEATED.keys()
    covered = {
        trial.row.name
        for trial in (*_with_many_arguments(), *_large_cases())
        if "<" in trial.label or repeated & trial.label.split()
    }
    return [
        row.name
        for row in ROWS
        if "..." in row.syntax and "subcommand" not in row.syntax and row.name not in covered
    ]
