"""Each rule by which the copy of a module is rewritten for mypyc."""

import ast
import traceback
from textwrap import dedent

import pytest

from raftkv.compiler.rewrite import UncompilableError, native_classes, rewrite


def rewritten(source, module="raftkv.engine.sample"):
    source = dedent(source)
    return rewrite(source, module, native_classes([source]))


def executed(source, module="raftkv.engine.sample"):
    namespace = {"__name__": module, "__file__": "sample.so"}
    exec(rewritten(source, module).text, namespace)
    return namespace


def test_only_plain_classes_and_their_subclasses_are_native():
    sources = [
        "class Child(Plain[int]): pass",
        "class Plain[T](ABC): pass",
        "@final\nclass Last(asyncio.Protocol): pass",
        "@dataclass\nclass Record: pass",
        "class Wider(Record): pass",
        "class Failure(Exception): pass",
        "class Pairs(list[bytes]): pass",
    ]
    assert native_classes(sources) == {"Child", "Plain", "Last"}


def test_other_classes_are_left_to_the_interpreter_with_their_line_numbers():
    source = """
        from functools import total_ordering
        def helper(): return 0
        @total_ordering
        class Pairs(list):
            def first(self) -> Undefined:
                return self[helper()]
    """
    text, stub, _ = rewritten(source)
    assert not any(isinstance(node, ast.ClassDef) for node in ast.walk(ast.parse(text)))
    assert "from raftkv.engine.sample import helper\n@total_ordering\nclass Pairs(list)" in stub
    with pytest.raises(IndexError) as caught:
        executed(source)["Pairs"]().first()
    assert traceback.extract_tb(caught.tb)[-1][:2] == ("raftkv/engine/sample.py", 7)


def test_a_native_class_loses_its_slots_and_abstract_base():
    text, stub, _ = rewritten("class Plain(ABC): __slots__ = ('a',)")
    assert text.endswith("class Plain:\n    pass")
    assert not stub


@pytest.mark.parametrize(
    ("module", "name", "option"),
    [
        ("raftkv.server.clients.runs", "Run", "serializable"),
        ("raftkv.kv.guard", "Meter", "allow_interpreted_subclasses"),
    ],
)
def test_listed_classes_get_their_option(module, name, option):
    assert f"@mypyc_attr({option}=True)" in rewritten(f"class {name}: pass", module).text
    assert option not in rewritten(f"class {name}: pass").text


def test_only_stored_tuples_lose_their_length():
    text = rewritten("type Entry = tuple[int, int]\ntype Other = tuple[int]").text
    assert text.endswith("type Entry = tuple[_Any, ...]\ntype Other = tuple[int]")


def test_a_replaceable_method_prefers_its_hook():
    source = "class RaftCore:\n def step(self, first, *, second=2): return first, second"
    core = executed(source, "raftkv.engine.core")["RaftCore"]()
    assert core.step(1) == (1, 2)
    core.hook_step = lambda first, second: core.unhooked_step(-first, second=-second)
    assert core.step(1, second=3) == (-1, -3)


@pytest.mark.parametrize("use", ["return {}", "islice({}, 1)", "for _ in {}: break"])
def test_a_generator_expression_that_must_stay_lazy_is_refused(use):
    with pytest.raises(UncompilableError, match=r"raftkv/engine/sample\.py:2: .* at once"):
        rewritten("def f():\n " + use.format("(a for a in b)"))


@pytest.mark.parametrize("use", ["sum{}", "b''.join{}", "[*{}]"])
def test_a_generator_expression_that_is_consumed_at_once_is_kept(use):
    assert "a for a in b" in rewritten(use.format("(a for a in b)")).text


@pytest.mark.parametrize(("package", "count"), [("kv", 11), ("server", 11), ("engine", 0)])
def test_each_round_of_an_interruptible_loop_has_a_safe_point(package, count):
    source = """
        def loops(items):
            for _ in items: continue
            odd = [b for a in items if a % 2 for b in [a]]
            while items: items.pop()
            return odd
    """
    namespace, calls = executed(source, f"raftkv.{package}.sample"), []
    namespace["safe_point"] = lambda: not calls.append(1)
    assert (namespace["loops"]([1, 2, 3]), len(calls)) == ([1, 3], count)


def test_each_statement_maps_to_its_line_in_the_source():
    source = """
        # A comment.
        for one in (
            1,
        ):
            try:
                first()

            except OSError:
                second()
    """
    text, _, lines = rewritten(source, "raftkv.kv.sample")
    found = {text.split("\n")[new - 1].strip(): old for new, old in lines.items()}
    expected = {"safe_point()": 3, "first()": 7, "except OSError:": 9, "second()": 10}
    assert found.items() >= expected.items()


def test_a_container_gets_the_methods_that_python_would_derive():
    box = executed("""
        class Box:
            def __init__(self, *items): self.items = items
            def __len__(self): return len(self.items)
            def __iter__(self): return iter(self.items)
    """)["Box"]
    assert [box().__bool__(), box(0).__bool__()] == [False, True]
    assert [box(1).__contains__(0), box(1).__contains__(1)] == [False, True]
