"""Runs the coroutine tests of this directory with `wiring.run`: on uvloop, as a node does."""

import inspect

from tests.support.transport.wiring import run


def pytest_pyfunc_call(pyfuncitem):
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return None
    run(test(**{name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}))
    return True
