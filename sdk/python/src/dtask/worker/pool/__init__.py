"""Runs regular (non-async) handlers in child processes.

`settings`, `pool` and `process` run in the worker, and `child` and `streams` in each child. `source` tells a child how
to import the app, and `wire` defines the messages between the two.
"""
