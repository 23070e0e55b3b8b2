"""The manifest: a log of edits that defines which tables belong to the store."""
