"""The command-line tools: `meridian-bench` and `meridian-ctl`.

They use public names of the other packages. No other package imports them.
"""
