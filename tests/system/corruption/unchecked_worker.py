"""The worker with a store that believes what it reads: the control of the trials, which must then
find wrong answers."""

from __future__ import annotations

from typing import Any

from coord.store.log import log_records
from coord.store.query import reader
from coord.store.recovery import tree_recovery
from coord.store.tables import schema
from tests.system.corruption import worker


def _believe(*_: Any) -> int:
    return 0


def main() -> None:
    """Obey, without a check."""
    for module, name in (
        (schema, "verify"),
        (reader, "verify"),
        (log_records, "check_record"),
        (tree_recovery, "check_records"),
    ):
        setattr(module, name, _believe)
    worker.main()


if __name__ == "__main__":
    main()
