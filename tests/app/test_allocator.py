"""A large block gets its own mapping, also after one of its size has been freed."""

from __future__ import annotations

import platform
import subprocess
import sys

import pytest

PROGRAM = """
import ctypes, re
from coord.app.allocator import map_large_blocks
map_large_blocks()
for _ in range(3):
    block = bytearray(16 << 20)
    address = ctypes.addressof(ctypes.c_char.from_buffer(block))
    heap = re.findall(r"^(\\w+)-(\\w+) .*\\[heap\\]", open("/proc/self/maps").read(), re.M)
    print(any(int(start, 16) <= address < int(end, 16) for start, end in heap))
    del block
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="configures glibc")
def test_large_blocks_stay_out_of_the_heap():
    """There, the second one would be."""
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, check=True)
    assert done.stdout.split() == [b"False"] * 3
