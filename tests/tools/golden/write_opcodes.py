"""Prints the numbers that a release puts into its log: opcodes, and the enums among operands.

Run it in a checkout of the release.
"""

import enum

from raftkv.kv.catalog import cluster_version, opcodes


def opcode_lines(version):
    """Yield a line for each opcode of a cluster version, with what nodes decide by it in apply."""
    for one in sorted(opcodes.Opcode):
        if cluster_version.INTRODUCED_IN.get(one, 0) <= version:
            kind = "write" if one in opcodes.WRITE_OPCODES else "read"
            yield f"Opcode.{one.name} {one:d} {kind}" + " denyoom" * (
                one in opcodes.GROWING_OPCODES
            )


def operand_lines():
    for name, kind in sorted(vars(opcodes).items()):
        if isinstance(kind, enum.EnumType) and kind is not opcodes.Opcode:
            yield " ".join([name, *(f"{one.name}={one:d}" for one in kind)])


if __name__ == "__main__":
    print(*opcode_lines(cluster_version.NEWEST), *operand_lines(), sep="\n")
