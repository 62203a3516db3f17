"""The stems of English words, which are those of Snowball 2, as in Redis."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Final

from snowballstemmer.english_stemmer import EnglishStemmer

# The stemmer is too slow for longer words.
_LENGTH_MAX: Final = 256
# Every English suffix ends with one of these.
_ENDINGS: Final = tuple("cdegilmnrsty'")

# Not `snowballstemmer.stemmer`, which prefers PyStemmer if that is installed, in any version.
_stem: Final[Callable[[str], str]] = lru_cache(maxsize=4096)(EnglishStemmer().stemWord)


def may_have_stem(word: str) -> bool:
    return word.endswith(_ENDINGS) and len(word) <= _LENGTH_MAX


def stem_of(word: str) -> str:
    return _stem(word) if may_have_stem(word) else word


def cost_of_stem(word: str) -> int:
    return 50 + 5 * len(word)
