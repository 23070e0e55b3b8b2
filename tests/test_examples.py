"""Runs the commands on the page of each example, on free ports, and compares their output."""

import os
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from compat_tests.ports import free_port, free_port_range
from tests.tidy.sources import ROOT

PAGES = sorted(path for path in (ROOT / "docs/examples").glob("*.md") if path.stem != "README")


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
@pytest.mark.extended
def test_example_prints_what_its_page_shows(page: Path, tmp_path: Path) -> None:
    offset = free_port_range(33) - 7400
    [block] = re.findall(r"```console\n(.*?)```", page.read_text(), re.DOTALL)
    block = re.sub(r"\b74\d\d\b", lambda port: str(int(port[0]) + offset), block)
    block = block.replace(" 8000", f" {(web := free_port())}").replace(":8000", f":{web}")
    block = block.replace("$ meridian ", f"$ meridian --port {7401 + offset} --http-port 0 ")
    (tmp_path / "docs").symlink_to(ROOT / "docs")
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "REDIS_URL": f"redis://127.0.0.1:{7401 + offset}",
        "no_proxy": "*",
    }
    with ExitStack() as stack:
        for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, _, shown = step.partition("\n")
            pattern = shown.replace("...", "*")
            words = shlex.split(command.removesuffix("&"))
            process = subprocess.Popen(
                words,
                cwd=tmp_path,
                env=os.environ | environment,
                stdout=subprocess.PIPE,
                text=True,
            )
            stack.enter_context(process)
            stack.callback(process.wait)
            stack.callback(process.terminate)
            assert process.stdout is not None
            if command.endswith("&"):
                assert any(fnmatchcase(line, pattern) for line in process.stdout), command
            else:
                assert fnmatchcase(process.stdout.read(), pattern), command
                assert process.wait() == 0, command
