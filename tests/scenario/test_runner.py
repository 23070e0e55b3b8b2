from pathlib import Path

import pytest

from tests.scenario import runner
from tests.scenario.runner import Command

STORY = "# A story.\n\nsay hello loud=yes\n----\nhello yes\n\nnothing\n----\nok\n"
VERBS: dict[str, runner.Verb] = {
    "say": lambda command: f"{command.arguments[0]} {command.options['loud']}\n",
    "nothing": lambda command: "",
}


def test_matching_output_passes(tmp_path: Path) -> None:
    path = tmp_path / "story.txt"
    path.write_text(STORY)
    runner.check(path, VERBS)


def test_other_output_fails_with_file_and_line(tmp_path: Path) -> None:
    path = tmp_path / "story.txt"
    path.write_text(STORY.replace("hello yes", "hello no"))
    with pytest.raises(AssertionError, match=r"story.txt:3: say hello(.|\n)*hello no(.|\n)*yes"):
        runner.check(path, VERBS)


def test_rewriting_writes_what_came_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "story.txt"
    path.write_text(STORY.replace("hello yes", "anything"))
    monkeypatch.setenv(runner.REWRITE_VARIABLE, "1")
    runner.check(path, VERBS)
    assert path.read_text() == STORY
    monkeypatch.delenv(runner.REWRITE_VARIABLE)
    runner.check(path, VERBS)


def test_mistakes_in_files_are_named() -> None:
    with pytest.raises(ValueError, match="line 1"):
        runner.parse("say hello\n")
    with pytest.raises(ValueError, match="line 3"):
        runner.parse("# x\n\na\nb\n----\nok\n")
    with pytest.raises(ValueError, match="no verb shout among nothing, say"):
        runner.play(runner.parse("shout\n----\nok\n"), VERBS)


def test_commands_are_words_and_options() -> None:
    command = Command.parse("cut 1 only=2 3")
    assert (command.verb, command.arguments) == ("cut", ("1", "3"))
    assert dict(command.options) == {"only": "2"}
