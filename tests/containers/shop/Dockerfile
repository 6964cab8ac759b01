# BASE is the image of examples/fastapi.
ARG BASE
FROM $BASE
USER root
RUN pip install --no-cache-dir gunicorn && install -d -o catalogue /archive \
    && sed -i 's|^sqlalchemy.url.*|sqlalchemy.url = dqlite:///shop?dir=/data|' alembic.ini
USER 1000:1000
COPY shop.py .
HEALTHCHECK NONE
