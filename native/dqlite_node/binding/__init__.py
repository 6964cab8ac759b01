"""The binding to libdqlite and our C code, and the Python functions that they call back."""
