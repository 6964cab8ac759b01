# The first stage compiles dqlite-python. `source` is the top folder of its repository.
FROM python:3.15-slim-trixie AS build
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev
WORKDIR /source
COPY --from=source LICENSE README.md pyproject.toml ./
COPY --from=source dqlite_dbapi dqlite_dbapi
COPY --from=source sqlalchemy_dqlite sqlalchemy_dqlite
COPY --from=source examples/quickstart examples/quickstart
COPY --from=source native native
RUN --mount=type=cache,target=/source/.engines pip wheel --verbose --no-deps --wheel-dir /wheels .

FROM python:3.15-slim-trixie

RUN --mount=from=build,source=/wheels,target=/wheels --mount=source=requirements.txt,target=/requirements.txt \
    pip install --no-cache-dir "$(ls /wheels/*.whl)[alembic]" -r /requirements.txt

RUN useradd --create-home --uid 1000 catalogue && install -d -o catalogue /data
USER 1000:1000
WORKDIR /home/catalogue
COPY . .

ENV DATA_DIR=/data
VOLUME /data
EXPOSE 8000 9001
HEALTHCHECK --interval=5s --start-period=60s CMD \
    ["python", "-c", "import urllib.request as r; r.urlopen('http://127.0.0.1:8000/members', timeout=3)"]
CMD ["uvicorn", "service:app", "--host", "0.0.0.0", "--port", "8000", "--workers", "4"]
