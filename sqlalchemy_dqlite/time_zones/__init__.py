"""Keeps the instant of an aware time, and the meaning of each stored one.

The dialect declares a time column as `at /* UTC */ DATETIME`. The digits in a column without that
mark are in a zone that only the user knows, and names with the URL's option `timezone`.
"""
