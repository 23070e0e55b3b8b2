# The checks of `make lint` before a commit, from the project's own .venv, so that there is one
# set of versions. Set up once with: pre-commit install
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --force-exclude
        language: system
        types_or: [python, pyi]
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --check --force-exclude
        language: system
        types_or: [python, pyi]
      - id: mypy
        name: mypy --strict
        entry: .venv/bin/mypy
        language: system
        types_or: [python, pyi]
        pass_filenames: false
      - id: import-linter
        name: layers
        entry: .venv/bin/lint-imports setup.cfg
        language: system
        types_or: [python, pyi]
        pass_filenames: false
      - id: tidy
        name: tidy and documentation tests
        entry: .venv/bin/python -m pytest -q tests/test_tidy.py tests/test_docs.py
        language: system
        pass_filenames: false
