"""Views, triggers and indexes that depend on a changed table."""
