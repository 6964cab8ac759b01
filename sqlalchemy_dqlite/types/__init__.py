"""Converts Python's values for storing, and says what each type can hold."""
