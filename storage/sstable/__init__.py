"""Immutable sorted tables: format, writing and reading."""
