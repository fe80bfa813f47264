"""The messages of `admin.proto`."""

from dtask.v1 import messages

globals().update(messages("dtask/v1/admin.proto"))
