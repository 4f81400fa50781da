"""Creating and naming the Unix socket for operators."""

from __future__ import annotations

import os
import socket
import stat
from pathlib import Path

import pytest

from coord.app import local_socket
from coord.config import load
from coord.model.errors import ConfigError, MisuseError
from coord_client._network.hosts import parse_connect_string


def test_only_the_servers_user_can_connect_whatever_the_umask(socket_path):
    """Only the file mode keeps other users from getting operator rights."""
    umask = os.umask(0)
    try:
        with local_socket.listen(socket_path):
            assert stat.S_IMODE(socket_path.stat().st_mode) == 0o600
    finally:
        os.umask(umask)


def test_an_abandoned_socket_is_replaced_and_one_in_use_is_not(socket_path):
    """A crash needs no cleanup, and a second server cannot take over the first one's socket."""
    local_socket.listen(socket_path).close()
    with local_socket.listen(socket_path), socket.socket(socket.AF_UNIX) as client:
        with pytest.raises(ConfigError, match="in use by another process"):
            local_socket.listen(socket_path)
        client.connect(str(socket_path))


def test_a_regular_file_at_the_socket_path_is_not_deleted(socket_path):
    """The path may be a mistake."""
    socket_path.write_text("precious")
    with pytest.raises(ConfigError, match="not a socket"):
        local_socket.listen(socket_path)
    assert socket_path.read_text() == "precious"


@pytest.mark.parametrize(("name", "why"), [("x" * 200, "too long"), ("no/sock", "No such file")])
def test_an_unusable_path_is_explained(socket_path, name, why):
    """The error names the setting."""
    with pytest.raises(ConfigError, match=f"local.socket .*{why}"):
        local_socket.listen(socket_path.parent / name)


@pytest.mark.parametrize("name", ["x" * 200, "a,b", "a\nb"])
def test_an_unusable_default_socket_leaves_nothing_behind(socket_path, name):
    directory = socket_path.parent / name
    directory.mkdir()

    with pytest.raises(ConfigError, match="the data directory's path"):
        local_socket.listen_in(directory)
    assert not list(directory.iterdir())


def test_the_limit_on_the_path_is_the_operating_systems(socket_path):
    """It counts bytes. A lower limit would take the socket from a server that can have one."""
    spare = local_socket.PATH_BYTES_MAX - len(os.fsencode(f"{socket_path}é"))
    longest = f"{socket_path}é{'x' * spare}"

    local_socket.listen(Path(longest)).close()
    with pytest.raises(ConfigError, match="too long"):
        local_socket.require_short(Path(f"{longest}x"))
    with socket.socket(socket.AF_UNIX) as other, pytest.raises(OSError, match="too long"):
        other.bind(f"{longest}x")


def test_a_regular_file_with_the_default_sockets_name_is_kept(socket_path):
    file = local_socket.default_path(socket_path.parent)
    file.write_text("precious")

    with pytest.raises(ConfigError, match="not a socket"):
        local_socket.listen_in(file.parent)
    assert file.read_text() == "precious"


@pytest.mark.parametrize("path", ["/data/coord.sock", "coord.sock"])
def test_the_socket_path_must_be_absolute_and_outside_the_data_directory(path):
    """A socket in the data directory would interfere with copying and restoring it."""
    environment = {
        "COORD_NODE_ID": "1",
        "COORD_NODE_DIR": "/data",
        "COORD_CLUSTER_INITIAL": "1=127.0.0.1:2281",
        "COORD_LOCAL_SOCKET": path,
    }
    with pytest.raises(ConfigError, match=r"absolute path outside node\.dir"):
        load({}, environment, None)


def test_a_unix_connect_string_must_name_a_single_socket():
    """The socket's path is not parsed as a chroot, and "unix" is still a valid host name."""
    (host,), chroot = parse_connect_string("unix:/run/a b/coord.sock")

    assert (host.name, host.is_socket, chroot) == ("/run/a b/coord.sock", True, "")
    assert parse_connect_string(str(host)).hosts == (host,)
    assert parse_connect_string("unix:2181/app") == ((("unix", 2181),), "/app")
    for mixed in "unix:/run/coord.sock,h:2181", "h:2181,unix:/run/coord.sock":
        with pytest.raises(MisuseError):
            parse_connect_string(mixed)


@pytest.mark.parametrize("text", ["unix:coord.sock", "unix:run/coord.sock", "unix:~/coord.sock"])
def test_a_relative_socket_path_is_explained(text):
    """Otherwise the path would be reported as a host with an invalid port."""
    with pytest.raises(MisuseError, match="absolute path"):
        parse_connect_string(text)


def test_a_unix_address_is_rejected_on_a_platform_without_unix_sockets(monkeypatch):
    """On Windows, connecting would end in an AttributeError or a NotImplementedError."""
    monkeypatch.delattr(socket, "AF_UNIX")
    with pytest.raises(MisuseError, match="not supported on this platform"):
        parse_connect_string("unix:/run/coord.sock")
