"""Entry point of `raftkv` and `python -m raftkv`.

Importing `raftkv.cli` takes a moment, so it happens inside `main`, where Ctrl-C exits without a
traceback. `raftkv start` installs its signal handlers before that import.
"""

import gc
import os
import signal
import sys


def _load_gateway() -> None:
    """Import the gateway without collecting garbage, because clients may be waiting for it."""
    gc.disable()
    try:
        import raftkv.cli.commands.gateway
        import raftkv.cli.main  # noqa: F401
    finally:
        gc.freeze()
        gc.enable()


def main() -> None:
    """Import the CLI and run it."""
    if sys.argv[1:2] == ["start"]:
        from raftkv.node.signals import handle_until_serving

        handle_until_serving()
    try:
        if sys.argv[1:2] == ["gateway"]:
            _load_gateway()
        from raftkv.cli.main import main as run
    except KeyboardInterrupt:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        os.kill(os.getpid(), signal.SIGINT)
    else:
        run()


if __name__ == "__main__":
    main()
