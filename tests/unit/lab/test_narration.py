"""The story on the page is that of the terminal, in fewer sentences."""

from __future__ import annotations

from typing import Any

from raftkv.cli.commands.lab_view import JsonView
from raftkv.lab.checker import Check
from raftkv.lab.narration import Book
from raftkv.lab.run import Result
from raftkv.lab.scenarios import SCENARIOS


def texts(news: dict[str, Any]) -> list[str]:
    return [one["text"] for one in news["told"]]


def test_a_sentence_comes_again_with_its_reason() -> None:
    book = Book(JsonView(), wall_ms=lambda: 5)
    book.chapter(1, 1, SCENARIOS["kill-leader"])
    book.tell("hurt", "n1 is killed")
    assert texts(book.take_news()) == ["kill -9 of the leader", "n1 is killed"]
    assert book.take_news() == {"from": 3, "told": []}
    book.explain("Nobody")
    book.explain("knows.")
    news = book.take_news()
    assert news == {
        "from": 2,
        "told": [
            {
                "number": 2,
                "at_ms": 5,
                "kind": "hurt",
                "text": "n1 is killed",
                "why": "Nobody knows.",
            }
        ],
    }


def test_a_silence_is_told_once_with_its_length() -> None:
    book = Book(JsonView())
    book.tell("silence", "no write acknowledged for 0.25 s ...")
    book.tell("leader", "n2 leads")
    book.take_news()
    book.tell("flow", "again, after 0.5 s")
    news = book.take_news()
    assert news["from"] == 1
    assert texts(news) == ["n2 leads", "again, after 0.5 s"]
    assert book.everything()["told"] == news["told"]


def test_the_terminal_hears_everything_the_page_what_concerns_it(capsys: Any) -> None:
    book = Book(JsonView())
    book.tell("files", "data and logs are in a directory")
    book.result(Result("kill-leader", 0.5, 700, 2, 1, (1, 2)))
    book.judged([Check("nothing is lost", ())])
    book.judged([Check("nothing is lost", ("something is",))])
    assert '"files"' in capsys.readouterr().out
    assert texts(book.take_news()) == [
        "0.50 s at most without an acknowledged write", "all 1 promises were kept",
        "1 of 1 promises were broken",
    ]  # fmt: skip
