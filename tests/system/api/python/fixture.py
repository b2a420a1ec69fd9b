"""Runs the manual's pytest fixture. The description names the bugs that fail it."""

import os
import subprocess
import sys
from pathlib import Path

from support import PROGRAM, from_manual, run


def pytest_fixture() -> None:
    """A fixture whose cluster does not start, rejects the first write, or never stops."""
    Path("test_manual.py").write_text(from_manual("@pytest.fixture"))
    path = f"{Path(PROGRAM).parent}{os.pathsep}{os.environ['PATH']}"
    command = [sys.executable, "-m", "pytest", "--basetemp=pytest", "test_manual.py"]
    subprocess.run(command, env=os.environ | {"PATH": path}, check=True)


run(pytest_fixture)
