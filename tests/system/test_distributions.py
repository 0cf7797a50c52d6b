"""Install the wheel and the sdist into new environments, and run what they installed."""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from unisono import __version__

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

ROOT = Path(__file__).resolve().parents[2]
IMPORT_ALL = """
import importlib, pkgutil, sys, unisono
assert unisono.__file__.startswith(sys.prefix), unisono.__file__
for module in pkgutil.walk_packages(unisono.__path__, "unisono."):
    if module.name.startswith("unisono.contrib.") or "__main__" in module.name:
        continue
    try:
        importlib.import_module(module.name)
    except ModuleNotFoundError as error:
        optional = "pytest" if module.name == "unisono.testing.plugin" else "prometheus_client"
        assert error.name == optional, module.name
"""


def run(*command: str | Path, cwd: Path) -> str:
    """Run a command that cannot see the source tree or the development environment."""
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith("PYTHON")
    }
    environment["PATH"] = os.defpath
    result = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True)
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a directory with uv in `tools`, and the sdist and a wheel built from it in `dist`."""
    directory = tmp_path_factory.mktemp("distributions")
    run(sys.executable, "-m", "venv", "tools", cwd=directory)
    run("tools/bin/pip", "install", "build", "uv", cwd=directory)
    run("tools/bin/pyproject-build", "--outdir", "dist", ROOT, cwd=directory)
    return directory


@pytest.mark.parametrize("installer", ["pip", "uv"])
@pytest.mark.parametrize("pattern", ["*.whl", "*.tar.gz"])
def test_distribution_installs_and_runs(
    built: Path, tmp_path: Path, installer: str, pattern: str
) -> None:
    (distribution,) = (built / "dist").glob(pattern)
    prefix = tmp_path / "venv"
    if installer == "pip":
        run(sys.executable, "-m", "venv", prefix, cwd=tmp_path)
        run(prefix / "bin/pip", "install", distribution, cwd=tmp_path)
    else:
        uv = (built / "tools/bin/uv", "--no-cache")
        run(*uv, "venv", "--python", sys.executable, prefix, cwd=tmp_path)
        run(*uv, "pip", "install", "--python", prefix, distribution, cwd=tmp_path)

    run(prefix / "bin/python", "-c", IMPORT_ALL, cwd=tmp_path)
    assert __version__ in run(prefix / "bin/unisono", "version", cwd=tmp_path)
    for script in tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]:
        assert "usage" in run(prefix / "bin" / script, "-h", cwd=tmp_path).lower()
    assert "<resource-agent" in run(
        prefix / "bin/unisono-fence-virt", "-o", "metadata", cwd=tmp_path
    )
    run(
        prefix / "bin/unisono",
        "dev",
        "run",
        "3",
        "--",
        prefix / "bin/unisono",
        "status",
        cwd=tmp_path,
    )
    for kind in ("prometheus", "sos", "systemd", "sysusers"):
        installed = {path.name for path in (prefix / "share/unisono" / kind).iterdir()}
        assert installed == {path.name for path in (ROOT / "packaging" / kind).iterdir()}
    (package,) = prefix.glob("lib/*/site-packages/unisono")
    source = ROOT / "src/unisono"
    data = [path for path in source.rglob("*.*") if path.suffix not in (".py", ".pyc")]
    assert [path for path in data if not (package / path.relative_to(source)).exists()] == []
