"""`meridian-ctl`: inspects running servers and the files of stopped ones.

`commands/` has a module per command. Each adds its options and yields `Line`s, which are printed
as text or, with `--json`, as one JSON object per line.
"""
