"""Blocking service registration and views, created through ``SyncClient``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Self, TypeVar

from coord_client.background import Background
from coord_client.client import Client
from coord_client.discovery import Catalog, Instance, Service, ServiceState, ServiceView
from coord_client.discovery.views import View
from coord_client.sync_caches import SyncFollower

T = TypeVar("T")


class SyncService:
    """See coord_client.Service."""

    def __init__(self, background: Background, client: Client, inner: Service) -> None:
        self._background = background
        self._client = client
        self._inner = inner

    @property
    def instance(self) -> Instance:
        """See Service.instance."""
        return self._inner.instance

    @property
    def is_registered(self) -> bool:
        """See Service.is_registered."""
        return self._background.read_or(lambda: self._inner.is_registered, False)

    def start(self, timeout_s: float | None = None, *, wait: bool = True) -> Self:
        """See Service.start."""
        self._background.run(self._inner.start(timeout_s, wait=wait), self._undo)
        return self

    def set_health(
        self, healthy: bool, failure: str | None = None, *, timeout_s: float | None = None
    ) -> None:
        """See Service.set_health."""
        self._background.run(self._inner.set_health(healthy, failure, timeout_s=timeout_s))

    def update(
        self,
        *,
        weight: int | None = None,
        tags: Sequence[str] | None = None,
        backup: bool | None = None,
        meta: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
    ) -> None:
        """See Service.update."""
        update = self._inner.update(
            weight=weight, tags=tags, backup=backup, meta=meta, timeout_s=timeout_s
        )
        self._background.run(update)

    def drain(self, timeout_s: float | None = None) -> None:
        """See Service.drain."""
        self._background.run(self._inner.drain(timeout_s))

    def undrain(self, timeout_s: float | None = None) -> None:
        """See Service.undrain."""
        self._background.run(self._inner.undrain(timeout_s))

    def close(self, timeout_s: float | None = None) -> None:
        """See Service.close."""
        self._background.finish(self._inner.close(timeout_s))

    def __enter__(self) -> Self:
        self._background.run(self._inner.__aenter__(), self._undo)
        return self

    def __exit__(self, *_: object) -> None:
        self._background.finish(self._inner.__aexit__())

    def _undo(self, service: Service) -> None:
        self._client.clean_up(service.close())


class SyncView(SyncFollower[T, T]):
    """See coord_client.discovery.views.View. Reads do not go through the client's thread."""

    _inner: View[T]

    def start(self, timeout_s: float | None = None, *, wait: bool = True) -> Self:
        """See View.start."""
        self._background.run(self._inner.start(timeout_s, wait=wait))
        return self


class SyncServiceView(SyncView[ServiceState]):
    """See coord_client.ServiceView."""

    _inner: ServiceView

    @property
    def state(self) -> ServiceState:
        """See ServiceView.state."""
        return self._inner.state


class SyncCatalog(SyncView[Mapping[str, ServiceState]]):
    """See coord_client.Catalog."""

    _inner: Catalog

    @property
    def services(self) -> Mapping[str, ServiceState]:
        """See Catalog.services."""
        return self._inner.services

    def get(self, name: str) -> ServiceState:
        """See Catalog.get."""
        return self._inner.get(name)
