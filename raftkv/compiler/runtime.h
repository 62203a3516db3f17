// Two things that the interpreter does and mypyc does not. Included before the generated code.

#include <Python.h>
#include <structmember.h>
#include <time.h>

#include "CPy.h"

// ---------------------------------------------------------------------- safe points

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
        PyObject *module = PyImport_ImportModule("raftkv.safe_point");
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
static CPy_NOINLINE char RaftKv_SafePoint(void) {
    static long entered = -1;
    struct timespec now;
    clock_gettime(RAFTKV_CLOCK, &now);
    if (likely(now.tv_nsec >> 20 == entered)) return 1;
    entered = now.tv_nsec >> 20;
    return RaftKv_EnterInterpreter(&entered);
}

// ---------------------------------------------------------------------- attribute caches

// Where one place in the code last found its attribute of an interpreted class. CPython gives a
// class a new version whenever it or a base changes, and never reuses one.
typedef struct {
    unsigned int version;
    int offset;  // Of the slot in an instance; 0 if the attribute is no plain slot.
} RaftKv_Slot;

static CPy_NOINLINE PyObject *RaftKv_FindSlot(PyObject *object, PyObject *name, RaftKv_Slot *slot) {
    PyTypeObject *type = Py_TYPE(object);
    PyObject *found = _PyType_Lookup(type, name);
    *slot = (RaftKv_Slot){type->tp_version_tag, 0};
    if (slot->version != 0 && type->tp_getattro == PyObject_GenericGetAttr && found != NULL &&
        Py_IS_TYPE(found, &PyMemberDescr_Type) && PyType_IsSubtype(type, PyDescr_TYPE(found))) {
        PyMemberDef *member = ((PyMemberDescrObject *)found)->d_member;
        if (member->type == T_OBJECT_EX) slot->offset = member->offset;
    }
    return PyObject_GetAttr(object, name);
}

static CPy_NOINLINE PyObject *RaftKv_GetAttr(PyObject *object, PyObject *name, RaftKv_Slot *slot) {
    if (unlikely(Py_TYPE(object)->tp_version_tag != slot->version)) {
        return RaftKv_FindSlot(object, name, slot);
    }
    PyObject *value = slot->offset ? *(PyObject **)((char *)object + slot->offset) : NULL;
    return value != NULL ? Py_NewRef(value) : PyObject_GetAttr(object, name);
}

// `name` must be a constant.
#define RaftKv_CachedGetAttr(object, name) \
    ({ static RaftKv_Slot slot; RaftKv_GetAttr(object, name, &slot); })
