// Safe points, and everything else that is included before the generated code.

#include <Python.h>
#include <time.h>

#include "CPy.h"

// One copy in the library, however many units include this file.
#define RAFTKV_SHARED __attribute__((weak, noinline))

// A clock that advances every few milliseconds and takes a few nanoseconds to read.
#ifdef CLOCK_MONOTONIC_COARSE
#define RAFTKV_CLOCK CLOCK_MONOTONIC_COARSE
#else
#define RAFTKV_CLOCK CLOCK_MONOTONIC
#endif

// Calls `safe_point` in safe_point.py. Returns 0 if that raised.
static CPy_NOINLINE char RaftKv_EnterInterpreter(long *entered) {
    static PyObject *function;
    if (function == NULL) {
        PyObject *module = PyImport_ImportModule("raftkv.system.safe_point");
        if (module == NULL) return 0;
        function = PyObject_GetAttrString(module, "safe_point");
        Py_DECREF(module);
        if (function == NULL) return 0;
    }
    PyObject *is_traced = PyObject_CallNoArgs(function);
    if (is_traced != Py_False) *entered = -1;
    Py_XDECREF(is_traced);
    return is_traced != NULL;
}

// Enters the interpreter, unless that has happened in this millisecond.
RAFTKV_SHARED char RaftKv_SafePoint(void) {
    static long entered = -1;
    struct timespec now;
    clock_gettime(RAFTKV_CLOCK, &now);
    if (likely(now.tv_nsec >> 20 == entered)) return 1;
    entered = now.tv_nsec >> 20;
    return RaftKv_EnterInterpreter(&entered);
}

#include "lookups.h"
