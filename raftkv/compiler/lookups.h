// Caches for names that compiled code looks up at run time, like those of the interpreter.
//
// Each macro has one cache per place of use, takes a constant name, and gives the same result as
// the function that it replaces. A cache is valid while its class has the same version: CPython
// assigns a new one whenever the class or a base changes, and never reuses one.

#include <structmember.h>

typedef struct {
    unsigned int version;
    enum { RAFTKV_OTHER, RAFTKV_SLOT, RAFTKV_DATA, RAFTKV_METHOD, RAFTKV_MODULE, RAFTKV_ENUM } kind;
    union {
        Py_ssize_t position;  // In the instance, or in the module's dictionary.
        PyObject *found;      // A descriptor of the class, or a member of an enumeration.
    };
} RaftKv_Cache;

RAFTKV_SHARED void RaftKv_Fill(RaftKv_Cache *cache, PyTypeObject *type, PyObject *name) {
    PyObject *found = _PyType_Lookup(type, name);
    *cache = (RaftKv_Cache){type->tp_version_tag, RAFTKV_OTHER, {.found = found}};
    if (cache->version == 0) return;
    if (found == NULL) {
        if (type == &PyModule_Type) cache->kind = RAFTKV_MODULE;
        if (strcmp(type->tp_name, "EnumType") == 0) cache->kind = RAFTKV_ENUM;
        return;
    }
    PyTypeObject *descriptor = Py_TYPE(found);
    if (type->tp_getattro != PyObject_GenericGetAttr) return;
    if (!PyType_HasFeature(descriptor, Py_TPFLAGS_IMMUTABLETYPE)) return;
    if (descriptor->tp_descr_get != NULL && descriptor->tp_descr_set != NULL) {
        cache->kind = RAFTKV_DATA;
    } else if (PyType_HasFeature(descriptor, Py_TPFLAGS_METHOD_DESCRIPTOR) &&
               type->tp_dictoffset == 0 && !PyType_HasFeature(type, Py_TPFLAGS_MANAGED_DICT)) {
        cache->kind = RAFTKV_METHOD;
    }
    if (descriptor == &PyMemberDescr_Type && PyType_IsSubtype(type, PyDescr_TYPE(found))) {
        PyMemberDef *member = ((PyMemberDescrObject *)found)->d_member;
        if (member->type == T_OBJECT_EX && member->flags == 0) {
            cache->kind = RAFTKV_SLOT;
            cache->position = member->offset;
        }
    }
}

static inline int RaftKv_Kind(RaftKv_Cache *cache, PyObject *object, PyObject *name) {
    PyTypeObject *type = Py_TYPE(object);
    if (unlikely(type->tp_version_tag != cache->version)) RaftKv_Fill(cache, type, name);
    return cache->kind;
}

// Returns a borrowed value of a module's dictionary, or NULL without an exception.
static inline PyObject *RaftKv_Find(RaftKv_Cache *cache, PyObject *dict, PyObject *name) {
    PyObject *key, *value;
    Py_ssize_t next = cache->position;
    if (next < 0) return NULL;
    if (likely(PyDict_Next(dict, &next, &key, &value) && key == name)) return value;
    for (cache->position = next = 0; PyDict_Next(dict, &next, &key, &value); cache->position = next) {
        if (key == name) return value;
    }
    cache->position = -1;
    return NULL;
}

RAFTKV_SHARED PyObject *RaftKv_GetGlobal(RaftKv_Cache *cache, PyObject *globals, PyObject *name) {
    PyObject *value = RaftKv_Find(cache, globals, name);
    return value != NULL ? Py_NewRef(value) : CPyDict_GetItem(globals, name);
}

RAFTKV_SHARED PyObject *RaftKv_GetAttr(RaftKv_Cache *cache, PyObject *object, PyObject *name) {
    int kind = RaftKv_Kind(cache, object, name);
    PyObject *value = NULL, *found = cache->found;
    if (likely(kind == RAFTKV_SLOT)) {
        value = *(PyObject **)((char *)object + cache->position);
    } else if (kind == RAFTKV_DATA) {
        value = Py_TYPE(found)->tp_descr_get(Py_NewRef(found), object, (PyObject *)Py_TYPE(object));
        Py_DECREF(found);
        return value;
    } else if (kind == RAFTKV_MODULE) {
        value = RaftKv_Find(cache, PyModule_GetDict(object), name);
    } else if (kind == RAFTKV_ENUM) {
        if (found != NULL && (PyObject *)Py_TYPE(found) == object) return Py_NewRef(found);
        value = PyObject_GetAttr(object, name);
        // Members cannot be reassigned. The lookup may have run code that refilled the cache.
        if (value != NULL && (PyObject *)Py_TYPE(value) == object && cache->kind == RAFTKV_ENUM) {
            cache->found = Py_NewRef(value);
        }
        return value;
    }
    return value != NULL ? Py_NewRef(value) : PyObject_GetAttr(object, name);
}

RAFTKV_SHARED int RaftKv_SetAttr(
    RaftKv_Cache *cache, PyObject *object, PyObject *name, PyObject *value
) {
    if (Py_TYPE(object)->tp_setattro != PyObject_GenericSetAttr ||
        RaftKv_Kind(cache, object, name) != RAFTKV_SLOT) {
        return PyObject_SetAttr(object, name, value);
    }
    PyObject **slot = (PyObject **)((char *)object + cache->position);
    Py_XSETREF(*slot, Py_NewRef(value));
    return 0;
}

RAFTKV_SHARED PyObject *RaftKv_CallMethod(
    RaftKv_Cache *cache, PyObject *name, PyObject *const *args, size_t count, PyObject *keywords
) {
    if (RaftKv_Kind(cache, args[0], name) != RAFTKV_METHOD) {
        return PyObject_VectorcallMethod(name, args, count, keywords);
    }
    PyObject *method = Py_NewRef(cache->found);
    PyObject *result = PyObject_Vectorcall(method, args, PyVectorcall_NARGS(count), keywords);
    Py_DECREF(method);
    return result;
}

#define RAFTKV_CACHED(function, ...) ({ static RaftKv_Cache cache; function(&cache, __VA_ARGS__); })
