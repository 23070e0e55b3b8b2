"""Sends the same bytes to Meridian and redis-server and compares the replies."""
