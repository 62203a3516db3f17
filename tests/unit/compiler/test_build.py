"""Small modules go through mypyc and the C compiler, and then behave as their source does."""

import os
import shutil
import subprocess
import sys
from textwrap import dedent

import pytest

from tests.support.repo import PACKAGE, ROOT

pytestmark = pytest.mark.slow

BUILD = """
import sys
from pathlib import Path
from raftkv.compiler import generate, toolchain

root = Path(sys.argv[1])
toolchain.build(generate.generate(root, root / "copy", ("raftkv.kv.sample",)), root / "copy", root)
"""

SAMPLE = """
from typing import Any

LIMIT = 1

def inverse(
    number: Any,
) -> float:
    # The copy has neither this comment nor the line breaks above.
    checked: int = number

    return 1 // checked

def spin(stop: list[int]) -> None:
    while not stop: pass

def get(owner: Any) -> Any: return owner.x
def put(owner: Any, value: Any) -> None: owner.x = value
def call(owner: Any) -> Any: return owner.x(1, second=2)
def limit() -> int: return LIMIT
async def wait(awaited: Any) -> None: await awaited

import enum
class Side(enum.Enum): LEFT = 0; RIGHT = 1

class Switch:
    def __init__(self) -> None: self.is_on, self.side = True, Side.LEFT
    def flip(self) -> None: self.is_on, self.side = False, Side.RIGHT
    def flipped(self) -> object:
        assert self.is_on and self.side is Side.LEFT
        self.flip()
        return self.is_on, 1 if self.is_on else 2, self.side, self.side.value
"""

PRELUDE = """
import enum, signal, sys, threading, traceback, types
from raftkv.kv import sample
assert not hasattr(sample.get, "__code__")

def outcome(function, *args):
    try:
        return function(*args)
    except Exception as error:
        return type(error)

def compare(*owners):
    for owner in owners * 2:
        for _ in range(3):
            assert outcome(sample.get, owner) == outcome(getattr, owner, "x"), owner
            assert outcome(sample.call, owner) == outcome(lambda: owner.x(1, second=2)), owner

class Base: __slots__ = ("x",)
class Slotted(Base): __slots__ = ()
class Shifted: __slots__ = ("a", "x")
class Plain: pass
"""

CHECKS = {
    "line numbers": """
        for argument, line in ((None, 10), (0, 12)):
            try:
                sys.exit(f"returned {sample.inverse(argument)}")
            except (TypeError, ZeroDivisionError) as error:
                place = traceback.extract_tb(error.__traceback__)[-1][:3]
                assert place == ("raftkv/kv/sample.py", line, "inverse"), place
    """,
    "a signal stops a loop": """
        signal.signal(signal.SIGVTALRM, lambda *_: 1 / 0)
        signal.setitimer(signal.ITIMER_VIRTUAL, 0.02)
        assert outcome(sample.spin, []) is ZeroDivisionError
    """,
    "a signal stops a loop in C": """
        signal.signal(signal.SIGVTALRM, lambda *_: 1 / 0)
        signal.setitimer(signal.ITIMER_VIRTUAL, 0.02)
        assert outcome(all, iter(sample.limit, 0)) is ZeroDivisionError
    """,
    "a thread runs during a loop": """
        stop = []
        threading.Timer(0.02, stop.append, [1]).start()
        sample.spin(stop)
    """,
    "a cancellation passes one argument, since three are deprecated": """
        class Awaited:
            def __await__(self): return self
            def __iter__(self): return self
            def __next__(self): pass
            def throw(self, error): raise error
        waiting = sample.wait(sample.wait(Awaited()))
        waiting.send(None)
        assert outcome(waiting.throw, KeyError()) is KeyError
    """,
    "several types and unset slots": """
        owners = [Slotted(), Shifted(), Plain(), types.ModuleType("a"), types.ModuleType("b")]
        compare(*owners, None, Slotted)
        for number, owner in enumerate(owners):
            sample.put(owner, number)
            assert owner.x == number
        compare(*owners)
        for owner in owners:
            compare(owner)
            del owner.x
            compare(owner)
    """,
    "a changed class": """
        owner, slot = Slotted(), Base.x
        methods = [lambda _, first, second: first, lambda _, first, second: second]
        for Base.x in (slot, property(id), *methods, 5, Shifted.x, slot):
            assert outcome(sample.put, owner, 1) == outcome(setattr, owner, "x", 1)
            compare(owner)
        Base.__setattr__ = lambda *_: None
        sample.put(owner, 2)
        assert owner.x == 1
        Base.__getattribute__ = lambda *_: 3
        compare(owner)
    """,
    "a method hidden by an instance": """
        owner, Plain.x = Plain(), lambda _, first, second: first
        compare(owner)
        owner.x = lambda first, second: second
        compare(owner)
    """,
    "a narrowed bool and enumeration": """
        assert sample.Switch().flipped() == (False, 2, sample.Side.RIGHT, 1)
    """,
    "enumerations": """
        compare(enum.Enum("A", "x y"), enum.Enum("B", "y x"), enum.Enum("C", "y"))
    """,
    "a changed global": """
        assert sample.limit() == 1
        del sample.LIMIT
        sample.other, sample.LIMIT = 3, 2
        assert sample.limit() == 2
    """,
    "reference counts": """
        owner, value = Slotted(), object()
        before = sys.getrefcount(value)
        for _ in range(3):
            sample.put(owner, value)
            compare(owner)
        assert sys.getrefcount(value) == before + 1
    """,
}

NARROWING = """
from collections.abc import Iterator
from dataclasses import dataclass

@dataclass
class Record:
    y: int | None

class A:
    x: int | None = None
    def change(self) -> None: pass
    @property
    def view(self) -> int | None: return self.x

    def tested(self) -> None:
        if self.x is None: self.change(); print(self.x)
    def assigned(self) -> None:
        self.x = 1; self.change(); print(self.x)
    def viewed(self) -> None:
        if self.view: self.change(); print(self.view)
    def repeated(self) -> None:
        if self.x:
            for _ in range(2): print(self.x)
    def suspended(self) -> Iterator[object]:
        if self.x: yield 1; yield self.x
    def interpreted(self, record: Record) -> None:
        if record.y: self.change(); print(record.y)

    def immediate(self) -> None:
        self.change()
        if self.x: print(self.x)
    def local(self) -> None:
        if x := self.view: self.change(); print(x)
"""


def python(directory, *arguments):
    return subprocess.run(
        [sys.executable, "-c", *arguments],
        cwd=directory,
        env=os.environ | {"CFLAGS": "-O0"},
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )


def build(root, source):
    package = root / "raftkv"
    for directory in (package, package / "kv", package / "system"):
        directory.mkdir()
        (directory / "__init__.py").touch()
    shutil.copy(PACKAGE / "system" / "safe_point.py", package / "system")
    (package / "kv" / "sample.py").write_text(source, encoding="utf-8")
    return python(ROOT, BUILD, root)


def test_a_compiled_module_behaves_as_its_source(tmp_path):
    built = build(tmp_path, SAMPLE)
    assert built.returncode == 0, built.stdout + built.stderr
    for name, check in CHECKS.items():
        done = python(tmp_path, PRELUDE + dedent(check))
        assert done.returncode == 0, f"{name}: {done.stderr}"


def test_narrowing_that_a_call_may_outdate_fails_the_build(tmp_path):
    built = build(tmp_path, NARROWING)
    assert built.stderr.partition("narrowing.py:\n")[2].splitlines() == [
        "A.assigned: x",
        "A.interpreted: y",
        "A.repeated: x",
        "A.tested: x",
        "A.viewed: view",
        "suspended_A_gen.__mypyc_generator_helper__: x",
    ], built.stdout + built.stderr
