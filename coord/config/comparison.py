"""The settings that ``coord doctor`` compares between servers, as a server reports them.

Servers of different releases are compared with each other, so the text of a value must not change.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from typing import Final

from coord.config.options import OPTIONS, Option
from coord.config.values import Config

SET: Final = "set"
NOT_SET: Final = "not set"


def compared(*, for_operators: bool) -> dict[str, Option]:
    return {
        key: option
        for key, option in OPTIONS.items()
        if option.must_be_equal and option.is_for_operators == for_operators
    }


def shared_settings(config: Config) -> dict[str, str]:
    """The values that are not restricted to operators.

    An unset path is reported as "" rather than NOT_SET. Released versions of ``coord doctor``
    assume that Kerberos is on whenever ``auth.keytab`` is not empty.
    """
    return _reported(config, compared(for_operators=False), unset="")


def security_settings(config: Config) -> dict[str, str]:
    """The values that diagnostics show only to operators."""
    return _reported(config, compared(for_operators=True), unset=NOT_SET)


def comparable(key: str, reported: str) -> str:
    """Return NOT_SET for an unset path or secret, and other values unchanged.

    A newer server may send a ``key`` that this release does not know.
    """
    if not reported and key in OPTIONS and OPTIONS[key].is_private:
        return NOT_SET
    return reported


def _reported(config: Config, options: Mapping[str, Option], unset: str) -> dict[str, str]:
    # Normalize some values that equivalent configurations can write differently.
    values = {
        **config.plain,
        **{f"tls.{name}": value for name, value in asdict(config.tls).items()},
        "tls.http_auth": config.tls.http_auth or config.tls.client_auth,
        "zookeeper.super_digest": config.zookeeper.super_digest,
        "zookeeper.ensemble_names": sorted(set(config.zookeeper.ensemble_names)),
    }
    return {
        key: (SET if values[key] else unset) if option.is_private else option.show(values[key])
        for key, option in options.items()
    }
