# An image of Relet with the PostgreSQL driver, the web server and uvloop. Build it from the repository root:
#     docker build -f deploy/docker/Dockerfile -t relet .
# Then add your app, its dependencies and a relet.toml in your own Dockerfile:
#     FROM relet
#     USER root
#     COPY requirements.txt .
#     RUN pip install --no-cache-dir -r requirements.txt
#     USER 10001
#     COPY . /app
FROM python:3.13-slim-bookworm AS build
WORKDIR /build
COPY pyproject.toml hatch_build.py README.md LICENSE ./
COPY docs/i-want-to.md docs/
COPY src src
RUN python -m venv /opt/relet \
    && /opt/relet/bin/pip install --no-cache-dir '.[postgres,web,uvloop,cluster]'

FROM python:3.13-slim-bookworm
# Extra Debian packages to install. A cluster node needs: --build-arg PACKAGES=etcd-server
ARG PACKAGES=""
RUN if [ -n "$PACKAGES" ]; then \
        apt-get update && apt-get install -y --no-install-recommends $PACKAGES && rm -rf /var/lib/apt/lists/*; \
    fi
RUN useradd --uid 10001 --user-group --create-home --home-dir /app relet \
    && install -d -o relet -g relet -m 0700 /data /backup /cluster /run/relet /run/relet/locks
COPY --from=build /opt/relet /opt/relet
ENV PATH=/opt/relet/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    PYTHONDONTWRITEBYTECODE=1 \
    RELET_LOCK_DIR=/run/relet
USER 10001
WORKDIR /app
EXPOSE 8700
HEALTHCHECK --interval=30s --timeout=10s --start-period=60s \
    CMD ["relet", "up", "status", "--ready", "--folder", "/run/relet/up"]
ENTRYPOINT ["relet"]
CMD ["up", "--folder", "/run/relet/up"]
