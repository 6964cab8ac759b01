"""`dqlite-py run` adds this folder to PYTHONPATH, ahead of the standard library."""
