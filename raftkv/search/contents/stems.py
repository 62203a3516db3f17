"""The stems of English words, which are those of Snowball 2, as in Redis."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from importlib import metadata
from typing import Final

from snowballstemmer.english_stemmer import EnglishStemmer

# The stemmer in Python is too slow for longer words.
_LENGTH_MAX: Final = 256
# Every English suffix ends with one of these.
_ENDINGS: Final = tuple("cdegilmnrsty'")

# Not `snowballstemmer.stemmer`, which prefers PyStemmer if any version of that is installed.
_in_python: Final[Callable[[str], str]] = lru_cache(maxsize=4096)(EnglishStemmer().stemWord)


def _load_c_stemmer() -> Callable[[str], str] | None:
    """Return PyStemmer's stemmer if it is installed. Other versions stem some words differently."""
    try:
        if not metadata.version("PyStemmer").startswith("2.2."):
            return None
        from Stemmer import Stemmer
    except ImportError:
        return None
    stem: Callable[[str], str] = Stemmer("english", 0).stemWord
    return stem


_in_c: Final = _load_c_stemmer()


def may_have_stem(word: str) -> bool:
    return word.endswith(_ENDINGS) and len(word) <= _LENGTH_MAX


def stem_of(word: str) -> str:
    if not may_have_stem(word):
        return word
    # The stemmer in C cannot take the bytes of a text that is not UTF-8.
    return _in_c(word) if _in_c is not None and word.isascii() else _in_python(word)


def cost_of_stem(word: str) -> int:
    return 5 if _in_c is not None and word.isascii() else 50 + 5 * len(word)
