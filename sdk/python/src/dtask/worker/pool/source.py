"""Describes the worker's app, so that a new interpreter can import the same one."""

from __future__ import annotations

import importlib
import importlib.util
import logging
import os
import pickle
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any

from dtask.task import Signature
from dtask.worker.pool.settings import PoolError

if TYPE_CHECKING:
    from dtask.app import App

_SETUP_ADVICE = 'at import time or in an @app.on_load function, not under `if __name__ == "__main__":`'
_loading = False


def refuse_nested_worker() -> None:
    """Raises PoolError if a child's import of the app starts a worker."""
    if _loading:
        raise PoolError(
            'importing the app starts a worker; move the call to Worker.run() under `if __name__ == "__main__":`'
        )


@dataclass(frozen=True)
class AppSource:
    """The location of an app, and the process state that a child copies from the worker."""

    module: str
    name: str
    main: tuple[str, str] | None
    """The path of the main script and its module name under `python -m`, if a child must import it."""
    argv: list[str]
    task_modules: dict[str, str]
    """The module that defines each regular task function."""
    middleware: int
    log_level: int
    console_logs: list[tuple[bool, int, bytes]]
    """For each console handler of the root logger: whether it writes to stdout, its level and its formatter."""

    @classmethod
    def of(cls, app: App, path: str | None) -> AppSource:
        """Runs in the worker. `path` is the app's MODULE:NAME, if the user gave one."""
        task_modules = {kind: it.function.__module__ for kind, it in app.signatures().items() if not it.is_async}
        module, _, name = (path or _find(app)).partition(":")
        needs_main = "__main__" in (module, *task_modules.values())
        root = logging.getLogger()
        return cls(
            module=module,
            name=name or "app",
            main=_main_script(needs_main) if needs_main or path is None else None,
            argv=sys.argv,
            task_modules=task_modules,
            middleware=_middleware_count(app),
            log_level=root.level,
            console_logs=[(it.stream is sys.stdout, it.level, _formatter(it)) for it in console_handlers(root)],
        )

    def load(self) -> Mapping[str, Signature]:
        """Runs in the child. Returns the task functions, or raises an exception if they differ from the worker's."""
        global _loading
        sys.argv = self.argv
        _loading = True
        try:
            if self.main:
                _import_main(*self.main)
            app: App | None = getattr(importlib.import_module(self.module), self.name, None)
            if app is None:
                raise PoolError(f"{self.module}:{self.name} does not exist after an import; create it at module level")
            for kind in self.task_modules.keys() - app.signatures().keys():
                importlib.import_module(self.task_modules[kind])
            tasks = app.signatures()
        finally:
            _loading = False
        if missing := [kind for kind in self.task_modules if kind not in tasks or tasks[kind].is_async]:
            raise PoolError(
                f"the child process lacks these tasks: {', '.join(missing)}. Register them {_SETUP_ADVICE}. "
                "If the code has changed, restart the worker"
            )
        if (count := _middleware_count(app)) < self.middleware:
            raise PoolError(
                f"the child process has {count} of the worker's {self.middleware} middleware functions. "
                f"Register them {_SETUP_ADVICE}"
            )
        self._configure_logging()
        return tasks

    def _configure_logging(self) -> None:
        root = logging.getLogger()
        root.setLevel(self.log_level)
        if console_handlers(root):
            return
        for to_stdout, level, formatter in self.console_logs:
            handler = logging.StreamHandler(sys.stdout if to_stdout else sys.stderr)
            handler.setLevel(level)
            handler.setFormatter(pickle.loads(formatter))
            root.addHandler(handler)


def console_handlers(logger: logging.Logger) -> list[logging.StreamHandler[Any]]:
    """The handlers of `logger` that write to stdout or stderr."""
    return [
        it for it in logger.handlers if isinstance(it, logging.StreamHandler) and it.stream in (sys.stdout, sys.stderr)
    ]


def _formatter(handler: logging.Handler) -> bytes:
    """Pickles the handler's formatter. A child uses the default format if that is impossible."""
    try:
        if type(handler.formatter).__module__ != "__main__":
            return pickle.dumps(handler.formatter)
    except (pickle.PicklingError, AttributeError, TypeError):
        pass
    return pickle.dumps(None)


def _middleware_count(app: App) -> int:
    return len(app._execution_middleware) + len(app._submit_middleware)


def _find(app: App) -> str:
    """Returns MODULE:NAME of a global variable that holds the app, preferably outside the main script."""
    main = sys.modules["__main__"]
    modules = [(name, it) for name, it in sys.modules.copy().items() if type(it) is ModuleType and it is not main]
    # Modules are listed in the order in which their imports finished, so the first one created the app.
    for module, it in [*modules, ("__main__", main)]:
        for name, value in vars(it).copy().items():
            if value is app:
                return f"{module}:{name}"
    raise PoolError("child processes cannot import this app; assign it to a global variable of a module")


def _main_script(required: bool) -> tuple[str, str] | None:
    main = sys.modules["__main__"]
    path, name = getattr(main, "__file__", ""), getattr(main.__spec__, "name", "")
    if not os.path.isfile(path):
        if required:
            raise PoolError("child processes cannot import tasks from an interactive session; move them to a module")
        return None
    # The __main__.py of a package often has no main guard.
    return (os.path.abspath(path), name) if required or not name.endswith("__main__") else None


def _import_main(path: str, name: str) -> None:
    """Imports the main script under the name that `multiprocessing` uses, so that its main guard is false."""
    module = ModuleType("__mp_main__")
    module.__file__ = path
    if name:
        module.__spec__, module.__package__ = importlib.util.find_spec(name), name.rpartition(".")[0]
    sys.modules["__main__"] = sys.modules["__mp_main__"] = module
    exec(compile(Path(path).read_bytes(), path, "exec", dont_inherit=True), vars(module))
