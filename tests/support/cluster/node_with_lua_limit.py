"""A node whose guard keeps the default memory limit, so that a lower setting limits only Lua.

Lua's limit is exact, but the guard, which samples the process, would often stop a script first.
"""

from raftkv.cli.main import main
from raftkv.config.schema import Limits
from raftkv.supervision.command_meter import CommandMeter

_INIT = CommandMeter.__init__


def _with_default_limit(meter, *arguments, **named):
    _INIT(meter, *arguments, **named)
    meter._bytes_max = Limits().command_memory_bytes_max


if __name__ == "__main__":
    CommandMeter.__init__ = _with_default_limit
    main()
