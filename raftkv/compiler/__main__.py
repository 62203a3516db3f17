"""`python -m raftkv.compiler DIR` writes the extension modules of this tree to DIR/raftkv."""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

from raftkv.compiler import toolchain
from raftkv.compiler.generate import generate
from raftkv.compiler.rewrite import UncompilableError


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m raftkv.compiler", description=__doc__)
    parser.add_argument("out", metavar="DIR", type=Path)
    parser.add_argument("--keep", type=Path, help="a new directory for the intermediate files")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        work = (options.keep or Path(temporary, "work")).resolve()
        try:
            work.mkdir(parents=True)
            toolchain.check(work)
            toolchain.build(generate(Path(__file__).parents[2], work), work, options.out)
        except (toolchain.ToolchainError, UncompilableError, OSError) as error:
            sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
