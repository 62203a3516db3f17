"""The entry point of the command `raftkv`, and of `python -m raftkv`.

Loads the command line, which takes a moment, so that Ctrl-C in that moment ends it without
a word, as it ends any other program. A node handles its signals from here on. The commands are
in raftkv/cli.
"""

import os
import signal
import sys


def main() -> None:
    """Load the command line and run it."""
    if sys.argv[1:2] == ["start"]:
        from raftkv.node_signals import handle_until_serving

        handle_until_serving()
    try:
        from raftkv.cli.main import main as run
    except KeyboardInterrupt:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        os.kill(os.getpid(), signal.SIGINT)
    else:
        run()


if __name__ == "__main__":
    main()
