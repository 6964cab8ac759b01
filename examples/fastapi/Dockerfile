FROM python:3.13-slim-trixie

RUN --mount=from=wheels,target=/wheels --mount=source=requirements.txt,target=/requirements.txt \
    pip install --no-cache-dir "$(ls /wheels/dqlite_python-*_$(uname -m).whl)[alembic]" -r /requirements.txt

RUN useradd --create-home --uid 1000 catalogue && install -d -o catalogue /data
USER 1000:1000
WORKDIR /home/catalogue
COPY . .

ENV DATA_DIR=/data
VOLUME /data
EXPOSE 8000 9001
HEALTHCHECK --interval=5s --start-period=60s CMD \
    ["python", "-c", "import urllib.request as r; r.urlopen('http://127.0.0.1:8000/members', timeout=3)"]
CMD ["uvicorn", "service:app", "--host", "0.0.0.0", "--port", "8000"]
