"""The worker with a log that ends where it is damaged: the control of trials after a power loss,
which must then miss what was acknowledged."""

from __future__ import annotations

from tests.system.corruption import worker
from tests.system.mutants.catalogue import BY_NAME


def main() -> None:
    """Obey, with what can be read of the log up to the damage."""
    with BY_NAME["damage-ends-the-log"].plant():
        worker.main()


if __name__ == "__main__":
    main()
