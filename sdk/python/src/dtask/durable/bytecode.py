"""Reads from a function's bytecode where its loops are, and how it uses the variables that it captures.

The source may be missing, or newer than the running code. The results must be the same in each version of Python.
"""

from __future__ import annotations

import dis
from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import lru_cache
from itertools import pairwise
from types import CodeType
from typing import Any, NamedTuple

_CACHED = 1_024
_ENDS = ("JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_ABSOLUTE", "RETURN_VALUE", "RETURN_CONST", "RAISE_VARARGS", "RERAISE")


class Access(NamedTuple):
    """`.key` or `[key]`."""

    is_attribute: bool
    key: Any


Path = tuple[Access, ...]


def _nested(code: CodeType) -> list[CodeType]:
    return [it for it in code.co_consts if isinstance(it, CodeType)]


@lru_cache(_CACHED)
def names(code: CodeType) -> frozenset[str]:
    """The global variables and attributes that the code or its inner functions name."""
    return frozenset(code.co_names).union(*map(names, _nested(code)))


def _predecessors(code: CodeType) -> Mapping[int, list[int]]:
    """For the offset of each instruction, those that can run directly before it."""
    found, bytecode = defaultdict(list), dis.Bytecode(code)
    instructions = list(bytecode)
    for it, following in pairwise(instructions):
        if not it.opname.startswith(_ENDS):
            found[following.offset].append(it.offset)
    for it in instructions:
        if it.opcode in dis.hasjrel or it.opcode in dis.hasjabs:
            found[it.argval].append(it.offset)
    for handler in getattr(bytecode, "exception_entries", ()):
        found[handler.target] += range(handler.start, handler.end, 2)
    return found


def _leading_to(offset: int, predecessors: Mapping[int, list[int]], without: int = -1) -> set[int]:
    found, unvisited = set(), [offset]
    while unvisited:
        for it in predecessors.get(unvisited.pop(), ()):
            if it not in found and it != without:
                found.add(it)
                unvisited.append(it)
    return found


@lru_cache(_CACHED)
def for_operands(code: CodeType, offset: int) -> frozenset[str] | None:
    """The strings and names in the `for` loops or comprehensions that repeat this offset, or None if there are none."""
    # In Python 3.10, each iteration of an `async for` starts with SETUP_FINALLY.
    instructions = [it for it in dis.get_instructions(code) if it.opname not in ("EXTENDED_ARG", "SETUP_FINALLY")]
    offset = max(it.offset for it in instructions if it.offset <= offset)
    predecessors = _predecessors(code)
    loops = (
        _leading_to(head.offset, predecessors, without=entry.offset)
        for entry, head in pairwise(instructions)
        if head.opname in ("FOR_ITER", "GET_ANEXT")
    )
    if not (body := {it for loop in loops if offset in loop for it in loop}):
        return None
    loads = (it for it in instructions if it.offset in body and it.opname in ("LOAD_CONST", "LOAD_GLOBAL", "LOAD_ATTR"))
    return frozenset(it.argval for it in loads if type(it.argval) is str)


@lru_cache(_CACHED)
def hides_item(code: CodeType, offset: int) -> bool:
    """Whether a loop gives its item to a plain call or stores something, but gives none to the call at this offset."""
    instructions = [it for it in dis.get_instructions(code) if it.offset < offset]
    # The earlier instructions to which the call leads back are in a loop with it.
    successors: dict[int, list[int]] = defaultdict(list)
    for target, sources in _predecessors(code).items():
        for source in sources:
            successors[source].append(target)
    awaits = [it.offset for it in instructions if it.opname == "GET_AWAITABLE"]
    repeated = _leading_to(awaits[-1], successors) if awaits else set()
    items: set[str] = set()
    has_given = reads_item = has_await = False
    for previous, it in pairwise(instructions):
        # From Python 3.12, `a or b` also discards a value, but only the result of a call ends a statement.
        is_inside_expression = it.opname == "POP_TOP" and not (has_await or previous.opname.startswith("CALL"))
        if it.offset not in repeated or is_inside_expression:
            continue
        # From Python 3.13, one instruction can store a variable and load the next.
        variables = list(it.argval) if type(it.argval) is tuple else [it.argval]
        if it.opname.startswith(("STORE_FAST", "STORE_DEREF")):
            items.add(variables.pop(0))
            if "LOAD" not in it.opname:
                items.update(variables)
            reads_item = has_await = False
        if any(load in it.opname for load in ("LOAD_FAST", "LOAD_DEREF", "LOAD_CLOSURE")):
            reads_item |= not items.isdisjoint(variables)
        elif it.opname in ("POP_TOP", "STORE_GLOBAL", "STORE_ATTR", "STORE_SUBSCR"):
            has_given |= not has_await and (reads_item or it.opname != "POP_TOP")
            reads_item = has_await = False
        has_await |= it.opname == "GET_AWAITABLE"
    return has_given and not reads_item


def constant_captures(code: CodeType) -> dict[CodeType, frozenset[str]]:
    """For each inner function, the captured variables that `code` assigns only outside its loops."""
    predecessors = _predecessors(code)
    stores = (it for it in dis.get_instructions(code) if it.opname == "STORE_DEREF")
    varying = {it.argval for it in stores if it.offset in _leading_to(it.offset, predecessors)}

    def inner(outer: CodeType, constant: frozenset[str]) -> Iterator[tuple[CodeType, frozenset[str]]]:
        for it in _nested(outer):
            yield it, constant.intersection(it.co_freevars)
            yield from inner(it, constant.intersection(it.co_freevars))

    return dict(inner(code, frozenset(code.co_cellvars) - varying))


@lru_cache(_CACHED)
def captured_reads(code: CodeType) -> Mapping[str, tuple[Path, ...]]:
    """How the code reads each captured variable, as in `row["id"]`, by sorted name. One that it assigns has no path."""
    paths: dict[str, set[Path]] = {name: set() for name in sorted(code.co_freevars)}
    instructions = [it for it in dis.get_instructions(code) if it.opname not in ("EXTENDED_ARG", "NOP")]
    assigned = {it.argval for it in instructions if it.opname == "STORE_DEREF"}
    for index, it in enumerate(instructions):
        if it.opname == "LOAD_DEREF" and it.argval in paths:
            paths[it.argval].add(tuple(_accesses(iter(instructions[index + 1 :]))))
    for inner in _nested(code):
        for name, found in captured_reads(inner).items():
            paths.get(name, set()).update(found)
    return {name: () if name in assigned else tuple(sorted(it, key=ascii)) for name, it in paths.items()}


def _accesses(instructions: Iterator[dis.Instruction]) -> Iterator[Access]:
    for it in instructions:
        if it.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            yield Access(True, it.argval)
        elif it.opname in ("LOAD_CONST", "LOAD_SMALL_INT") and type(it.argval) in (str, int):
            operation = next(instructions)
            if operation.opname != "BINARY_SUBSCR" and (operation.opname, operation.argrepr) != ("BINARY_OP", "[]"):
                return
            yield Access(False, it.argval)
        else:
            return
