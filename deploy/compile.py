"""Compiles the hot modules: build/compiled becomes a copy of the packages that runs faster.

    make compile                             or python -m deploy.compile
    PYTHONPATH=build/compiled coord dev      runs it

The sources stay without extension modules: tests patch them and planted bugs run on them. The copy
holds them too, so that an interpreter which cannot load the extension modules runs it just the
same. pyproject.toml lists what is compiled.

``--simulator`` makes build/simulated for long searches: the simulator is compiled too, with the
hottest modules of its tests, and what it replaces parts of is not.

gcc compiles the product twice: the first copy counts which branches a cluster under load takes
(bench/training.py), the second is laid out for them and needs a tenth less time.
"""

from __future__ import annotations

import argparse
import contextlib
import hashlib
import importlib.util
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from collections.abc import Iterator
from copy import copy as duplicate
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path(__file__).resolve().parents[1]
_PACKAGES: Final = ("coord", "client/coord_client", "jepsen-lite/jepsen_lite")
_OPTIONS: Final[dict[str, Any]] = {"opt_level": "2", "debug_level": "0"}
_COUNTING: Final = ("-fprofile-generate",)
_TRAINED: Final = ("-fprofile-use", "-fprofile-partial-training", "-Wno-missing-profile")
"""What the training did not reach is compiled as if there had been none."""


@dataclass(frozen=True)
class Copy:
    """A copy of the packages as they are imported, with extension modules beside some sources."""

    name: str
    extensions: str
    """Folder of what the compiler made, and of the digest of what it was made from."""

    @property
    def folder(self) -> Path:
        """Goes into PYTHONPATH."""
        return ROOT / "build" / self.name

    @property
    def made(self) -> Path:
        """See ``extensions``."""
        return ROOT / "build" / self.extensions

    @property
    def digest(self) -> Path:
        """Tells whether anything has changed."""
        return self.made / "digest"


PRODUCT: Final = Copy("compiled", "extensions")
SIMULATOR: Final = Copy("simulated", "simulator-extensions")


def _compiler() -> list[str]:
    return shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")


def _is_gcc() -> bool:
    """Others keep their counters in ways of their own."""
    version = subprocess.run(
        [*_compiler(), "--version"], capture_output=True, text=True, check=True
    )
    return "Free Software Foundation" in version.stdout


def missing() -> list[str]:
    """What has to be installed before anything can be compiled."""
    compiler = _compiler()[0]
    header = Path(sysconfig.get_path("include"), "Python.h")
    checks = {
        f"the C compiler {compiler} (apt-get install gcc libc6-dev)": shutil.which(compiler),
        f"{header} (apt-get install python3-dev)": header.exists(),
        "mypy and setuptools (in the checkout: pip install '.[compile]')": (
            importlib.util.find_spec("mypyc") and importlib.util.find_spec("setuptools")
        ),
    }
    return [name for name, is_there in checks.items() if not is_there]


def groups(copy: Copy = PRODUCT) -> list[tuple[list[str], str | None]]:
    """The modules that are compiled, by package; those of one call each other directly."""
    tool = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["tool"]["coord"]
    compiled: dict[str, list[str]] = tool["compiled"]
    if copy is SIMULATOR:
        sources, more = set(tool["simulated"]["sources"]), tool["simulated"]["compiled"]
        compiled = {
            package: [
                name
                for name in (*compiled.get(package, ()), *more.get(package, ()))
                if f"{package}.{name}" not in sources
            ]
            for package in compiled | more
        }
    return [
        (
            [f"{package}.{name}".replace(".", "/") + ".py" for name in names],
            package.replace(".", "_"),
        )
        for package, names in compiled.items()
    ]


def digest(copy: Copy) -> str:
    """Of all that the extension modules depend on: what they import lies in the same packages."""
    state = hashlib.sha256(Path(__file__).read_bytes() + (ROOT / "bench/training.py").read_bytes())
    state.update(repr([groups(copy), sys.version, metadata.version("mypy")]).encode())
    for folder in sorted(
        {Path(*Path(file).parts[:2]) for files, _ in groups(copy) for file in files}
    ):
        for source in sorted((ROOT / folder).rglob("*.py")):
            state.update(f"{source.relative_to(ROOT)}\n".encode() + source.read_bytes())
    return state.hexdigest()


def copy_sources(target: Path) -> None:
    """All packages, as an installation has them."""
    shutil.rmtree(target, ignore_errors=True)
    for package in _PACKAGES:
        shutil.copytree(
            ROOT / package,
            target / Path(package).name,
            ignore=shutil.ignore_patterns("__pycache__", "*.so"),
        )


@contextlib.contextmanager
def _scratch(copy: Copy) -> Iterator[Path]:
    """An empty folder, as mypyc goes wrong on what an earlier run has left."""
    folder = ROOT / "build/compiling"
    copy_sources(folder)
    if copy is SIMULATOR:  # of its tests only what was compiled leaves this folder
        shutil.copytree(ROOT / "tests", folder / "tests")
    with contextlib.chdir(folder):
        yield folder
    shutil.rmtree(folder)


def _build(extensions: list[Any], target: Path, *options: str) -> None:
    """C to extension modules below ``target``."""
    from setuptools import setup  # noqa: PLC0415 - only after it was looked for

    extensions = [duplicate(extension) for extension in extensions]
    for extension in extensions:
        extension.extra_compile_args = [*extension.extra_compile_args, *options]
        extension.extra_link_args = list(options)
    where = ["--build-lib", str(target), "--build-temp", "objects"]
    processors = str(os.cpu_count() or 1)
    setup(
        name="coord",
        packages=[],
        ext_modules=extensions,
        script_args=["--quiet", "build_ext", *where, "--parallel", processors],
    )


def make_extensions(copy: Copy) -> None:
    """Python to C to extension modules."""
    from mypyc.build import mypycify  # noqa: PLC0415 - only after it was looked for

    shutil.rmtree(copy.made, ignore_errors=True)
    with _scratch(copy) as folder:
        config = ["--config-file", str(ROOT / "pyproject.toml"), "--cache-dir", "types"]
        files = [file for files, _ in groups(copy) for file in files]
        made: list[Any] = mypycify(
            [*config, *files], separate=groups(copy), target_dir="c", **_OPTIONS
        )
        options: tuple[str, ...] = ()
        if copy is PRODUCT and _is_gcc():
            _build(made, folder, *_COUNTING)
            training = [sys.executable, "-m", "bench.training", str(folder)]
            subprocess.run(training, cwd=ROOT, check=True)
            options = _TRAINED
        _build(made, folder / "made", *options)
        (folder / "made").rename(copy.made)


def make(copy: Copy) -> None:
    """Compile if anything has changed, then put the copy together."""
    if needs := missing():
        sys.exit("cannot compile; missing:\n  " + "\n  ".join(needs))
    wanted = digest(copy)
    if not copy.digest.exists() or copy.digest.read_text(encoding="utf-8") != wanted:
        print("compiling the hot modules: a few minutes", file=sys.stderr)
        make_extensions(copy)
        copy.digest.write_text(wanted, encoding="utf-8")
    copy_sources(copy.folder)
    ignored = shutil.ignore_patterns(copy.digest.name)
    shutil.copytree(copy.made, copy.folder, ignore=ignored, dirs_exist_ok=True)
    print(copy.folder.relative_to(ROOT))


def main() -> None:
    """Parse the command line and compile."""
    parser = argparse.ArgumentParser(
        prog="python -m deploy.compile",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--simulator", action="store_true", help="for long searches (make sim)")
    make(SIMULATOR if parser.parse_args().simulator else PRODUCT)


if __name__ == "__main__":
    main()
