"""Settings for Django's own tests: two files, and a report of each test's outcome as JSON."""

from __future__ import annotations

import json
import os
import unittest
from pathlib import Path
from typing import Any

import django
from django.test.runner import DiscoverRunner

FOLDER = Path(os.environ["SUITES_FILES"])
DATABASES = {
    name: {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": str(FOLDER / f"unused_{name}.db"),
        "TEST": {"NAME": str(FOLDER / f"{name}.db")},
    }
    for name in ("default", "other")
}
SECRET_KEY = "of tests"
USE_TZ = False
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
if django.VERSION < (6,):  # its tests expect the default of their version, without a warning
    DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
TEST_RUNNER = f"{__name__}.Runner"


class Result(unittest.TextTestResult):
    """Keeps the outcome of each test, with the first line of what went wrong."""

    outcomes: dict[str, tuple[str, str]] = {}  # noqa: RUF012 - there is one run

    def addSuccess(self, test: unittest.TestCase) -> None:
        """Keep a success, unless a part of the test has failed."""
        super().addSuccess(test)
        self.outcomes.setdefault(test.id(), ("passed", ""))

    def addSkip(self, test: unittest.TestCase, reason: str) -> None:
        """Keep the reason."""
        super().addSkip(test, reason)
        self.outcomes[test.id()] = ("skipped", reason)

    def addFailure(self, test: unittest.TestCase, err: Any) -> None:
        """Keep the error."""
        super().addFailure(test, err)
        self.outcomes[test.id()] = ("failed", str(err[1]).partition("\n")[0])

    def addError(self, test: unittest.TestCase, err: Any) -> None:
        """Keep the error."""
        super().addError(test, err)
        self.outcomes[test.id()] = ("failed", str(err[1]).partition("\n")[0])

    def addSubTest(self, test: unittest.TestCase, subtest: unittest.TestCase, err: Any) -> None:
        """Keep the error of a part."""
        super().addSubTest(test, subtest, err)
        if err is not None:
            self.outcomes[test.id()] = ("failed", str(err[1]).partition("\n")[0])


class Runner(DiscoverRunner):
    """Django's runner, with this module's result."""

    def get_resultclass(self) -> type[unittest.TextTestResult]:
        """Return the class of the result."""
        return Result

    def run_suite(self, suite: unittest.TestSuite, **options: Any) -> unittest.TextTestResult:
        """Run the tests, and write the report."""
        result = super().run_suite(suite, **options)
        Path(os.environ["SUITES_REPORT"]).write_text(json.dumps(Result.outcomes), encoding="utf-8")
        return result
