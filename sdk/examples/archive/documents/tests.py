"""These tests need no cluster, and their tasks run inside the test's transaction."""

from pathlib import Path

from django.test import TestCase
from mysite.worker import app

from documents.models import Import
from documents.tasks import Upload, start_import
from dtask.testing import capture, inline


class ImportTest(TestCase):  # type: ignore[misc]
    def test_failure_is_recorded(self) -> None:
        with inline(app):
            start_import(Upload(Path("corrupt.pdf")))
        self.assertEqual(list(Import.objects.values_list("status", "detail")), [("failed", "ValueError")])

    def test_file_is_submitted_once(self) -> None:
        upload = Upload(Path("bill.pdf"))
        with capture(app) as tasks:
            start_import(upload)
            start_import(upload)
        self.assertEqual([task.arguments for task in tasks], [{"upload": upload}])
        self.assertEqual(Import.objects.get().status, "pending")
