/* Shared by the files of the module dqlite_dbapi._rows. */
#ifndef DQLITE_DBAPI_ROWS_H
#define DQLITE_DBAPI_ROWS_H

#include <Python.h>
#include <stdint.h>

#pragma GCC visibility push(hidden)

/* Types of values (protocol.md, 3.1). */
enum {
	INTEGER = 1,
	FLOAT = 2,
	TEXT = 3,
	BLOB = 4,
	NULL_VALUE = 5,
	UNIXTIME = 9,
	ISO8601 = 10,
	BOOLEAN = 11
};

/* Type of the response, and the last word of its body (protocol.md, 4.1). */
enum { ROWS = 7 };

static const uint64_t DONE = UINT64_MAX;
static const uint64_t PART = UINT64_C(0xeeeeeeeeeeeeeeee);

static inline uint64_t word_at(const unsigned char *p)
{
	uint64_t value = 0;
	for (int byte = 7; byte >= 0; byte--) {
		value = value << 8 | p[byte];
	}
	return value;
}

/* Raises ValueError. Returns NULL. */
PyObject *damaged(const char *what);

/* Returns what decode_answer() does for these bytes. */
PyObject *answer_in(const char *chunk, Py_ssize_t size);

PyObject *encode_params(PyObject *module, PyObject *const *args, Py_ssize_t given);
PyObject *encode_row(PyObject *module, PyObject *const *args, Py_ssize_t given);
PyObject *join_rows(PyObject *module, PyObject *const *args, Py_ssize_t given);
PyObject *encode_rows(PyObject *module, PyObject *args);
PyObject *ask(PyObject *module, PyObject *const *args, Py_ssize_t given);
PyObject *take_chunk(PyObject *module, PyObject *descriptor);
PyObject *exchange(PyObject *module, PyObject *const *args, Py_ssize_t given);

extern const char encode_params_doc[];
extern const char encode_row_doc[];
extern const char encode_rows_doc[];
extern const char join_rows_doc[];
extern const char ask_doc[];
extern const char take_doc[];
extern const char exchange_doc[];

#pragma GCC visibility pop

#endif
