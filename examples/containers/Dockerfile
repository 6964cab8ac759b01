FROM python:3.13-slim-trixie

RUN --mount=from=wheels,target=/wheels \
    pip install --no-cache-dir "$(ls /wheels/dqlite_python-*_$(uname -m).whl)[cli]"

RUN useradd --create-home --uid 1000 dqlite && install -d -o dqlite /data
# A number, by which Kubernetes knows that it is not root.
USER 1000:1000
VOLUME /data
EXPOSE 9001
ENTRYPOINT ["python", "-m", "dqlite_node", "run", "--data-dir=/data", "--bind=0.0.0.0:9001", \
            "--cluster=db1:9001,db2:9001,db3:9001"]
