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

RUN --mount=from=build,source=/wheels,target=/wheels \
    pip install --no-cache-dir "$(ls /wheels/*.whl)[archive,cli]"

RUN useradd --create-home --uid 1000 dqlite && install -d -o dqlite /data
# A number, by which Kubernetes knows that it is not root.
USER 1000:1000
VOLUME /data
EXPOSE 9001
ENTRYPOINT ["python", "-m", "dqlite_node", "run", "--data-dir=/data", "--bind=0.0.0.0:9001"]
