# Build in the root of the repository: docker build -f tools/deploy/Dockerfile -t meridian:0.1.0 .

FROM python:3.15-slim AS build
COPY . /source
RUN python -m venv /opt/meridian && /opt/meridian/bin/pip install --no-cache-dir /source

FROM python:3.15-slim
RUN groupadd --gid 10001 meridian \
    && useradd --uid 10001 --gid 10001 --no-create-home --shell /usr/sbin/nologin meridian \
    && install -d -o meridian -g meridian -m 700 /data
COPY --from=build /opt/meridian /opt/meridian
ENV PATH=/opt/meridian/bin:$PATH
USER 10001:10001
WORKDIR /data
VOLUME /data
# Port 7400 is for other nodes, 7401 for clients, 7402 for HTTP.
EXPOSE 7400/tcp 7400/udp 7401/tcp 7402/tcp
HEALTHCHECK --interval=10s --timeout=5s --start-period=10m \
    CMD ["python", "-c", "import http.client as h; c = h.HTTPConnection('127.0.0.1', 7402); c.request('GET', '/readyz'); raise SystemExit(c.getresponse().status != 200)"]
# Arguments of the container are further options. Without a password, protected-mode refuses
# clients outside of the container.
ENTRYPOINT ["meridian", "--bind", "0.0.0.0", "--http-bind", "0.0.0.0", "--dir", "/data"]
