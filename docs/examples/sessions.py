"""A web application that keeps its sessions in Meridian. See sessions.md."""

import os
import secrets
import sys
from http.cookies import SimpleCookie
from urllib.parse import parse_qs
from wsgiref.simple_server import make_server

import redis

SESSION_SECONDS = 1800

store = redis.from_url(os.getenv("REDIS_URL", "redis://127.0.0.1:7401"), decode_responses=True)

# One atomic step, so that a request cannot bring back a session that has just ended.
visit = store.register_script("""
    if redis.call('EXPIRE', KEYS[1], ARGV[1]) == 0 then return false end
    return {redis.call('HGET', KEYS[1], 'user'), redis.call('HINCRBY', KEYS[1], 'visits', 1)}
""")


def log_in(user: str) -> str:
    token = secrets.token_urlsafe()
    key = f"session:{token}"
    store.pipeline().hset(key, "user", user).expire(key, SESSION_SECONDS).execute()
    return token


def application(request, respond):
    status, headers = "200 OK", [("Content-Type", "text/plain; charset=utf-8")]
    cookie = SimpleCookie(request.get("HTTP_COOKIE", "")).get("session")
    key = f"session:{cookie.value if cookie else ''}"
    if request["PATH_INFO"] == "/login":
        user = parse_qs(request["QUERY_STRING"]).get("user", ["guest"])[0]
        headers.append(("Set-Cookie", f"session={log_in(user)}; HttpOnly; SameSite=Strict"))
        text = f"Welcome, {user}"
    elif request["PATH_INFO"] == "/logout":
        store.delete(key)
        text = "Goodbye"
    elif session := visit(keys=[key], args=[SESSION_SECONDS]):
        text = f"Hello {session[0]}, this is visit {session[1]}"
    else:
        status, text = "403 Forbidden", "Please log in"
    respond(status, headers)
    return [f"{text}\n".encode()]


if __name__ == "__main__":
    port = int(sys.argv[1]) if sys.argv[1:] else 8000
    with make_server("127.0.0.1", port, application) as server:
        print(f"Serving http://127.0.0.1:{port}", flush=True)
        server.serve_forever()
