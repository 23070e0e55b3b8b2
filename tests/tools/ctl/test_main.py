"""The command line of meridian-ctl."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.tools.answering_server import answering_server
from tests.tools.ctl.directories import TABLE, make_directory
from tools.ctl.__main__ import main, parser


def test_help_shows_examples_that_parse(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["--help"])
    lines = [line.strip() for line in capsys.readouterr().out.splitlines()]
    examples = [line.split("  ")[0] for line in lines if line.startswith("meridian-ctl ")]
    assert len(examples) >= 10
    for example in examples:
        words = example.replace("'", "").split()[1:]
        assert callable(parser().parse_args(words).run)


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        ([], "required: COMMAND"),
        (["config"], "{get,set,rewrite}"),
        (["nope"], "invalid choice"),
        (["--server", "host:0", "status"], "must be a number from 1 to 65535"),
        (["-p", "7401", "status"], "use --server HOST:PORT"),
        (["status", "-s", "/run/socket"], "use --server PATH"),
        (["-a", "secret", "status"], "use --password"),
    ],
)
def test_wrong_arguments_are_refused(
    words: list[str], complaint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        main(words)
    assert ended.value.code == 2
    assert complaint in capsys.readouterr().err


@pytest.mark.process
def test_a_closed_pipe_prints_no_traceback(tmp_path: Path) -> None:
    path = make_directory(tmp_path) / TABLE
    with subprocess.Popen(
        [sys.executable, "-m", "tools.ctl", "sstable", "dump", "--keys", str(path)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None and process.stderr is not None
        process.stdout.close()
        complaint = process.stderr.read()
    assert complaint == b""


@pytest.mark.parametrize(
    "words", ["--server db1:1 --password p health", "health --server db1:1 --password p"]
)
def test_general_options_work_before_and_after_the_command(words: str) -> None:
    options = parser().parse_args(words.split())
    assert (str(options.server), options.password, options.json) == ("db1:1", "p", False)


def test_a_missing_password_says_where_to_give_it(capsys: pytest.CaptureFixture[str]) -> None:
    with answering_server(lambda command: b"-NOAUTH Authentication required.\r\n") as server:
        assert main(["--server", str(server.address), "status"]) == 1
    assert "Use --password or the variable MERIDIAN_PASSWORD" in capsys.readouterr().err
