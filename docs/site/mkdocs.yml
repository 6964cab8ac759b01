# `make docs` builds build/site from this; relative paths below start at this file.
site_name: dqlite-python
docs_dir: ..
site_dir: ../../build/site
use_directory_urls: false
strict: true
exclude_docs: |
  /site/*
  !/site/*.js
  !/site/*.css
  /changes/
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
theme:
  name: material
  font: false
  features: [content.code.copy, navigation.top, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: teal
      toggle: {icon: material/weather-night, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: teal
      toggle: {icon: material/weather-sunny, name: Light}
extra_css: [site/tables.css]
extra_javascript: [site/search.js, site/tables.js]
hooks: [ranking.py]
extra:
  polyfills: [site/iframe-worker.js]
plugins:
  - search:
      fields: {title: {boost: 30}} # with the default of 1000, one word in a heading outweighs all the others
      separator: '[\s\-()]+' # by default, a bracket stays part of the word behind it
  - offline # the search works without a web server, too
  - mkdocstrings:
      handlers:
        python:
          paths: [../.., ../../native]
          options:
            docstring_style: google
            extensions: [declared_options.py]
            filters: public
            inherited_members: true
            heading_level: 2
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_signature_annotations: true
            show_root_heading: true
            show_root_full_path: false
            show_source: false
            show_overloads: false
markdown_extensions:
  - admonition
  - attr_list
  - tables
  - toc:
      permalink: true
  - pymdownx.superfences
nav:
  - Home: index.md
  - Start:
      - tutorial.md
      - how-to/install.md
      - explanation/choose.md
  - Write a program:
      - how-to/driver.md
      - how-to/exactly-once.md
      - how-to/pool.md
      - how-to/locks.md
      - how-to/wait-for-changes.md
      - how-to/concurrent.md
      - how-to/read-near.md
      - how-to/statistics.md
      - how-to/databases.md
      - how-to/extensions.md
  - SQLAlchemy and Alembic:
      - how-to/sqlalchemy.md
      - how-to/alembic.md
      - how-to/change-tables.md
      - how-to/backfill.md
  - Frameworks:
      - how-to/frameworks.md
      - how-to/django.md
      - how-to/notebooks.md
      - how-to/test-with-pytest.md
  - Move an existing program:
      - how-to/any-program.md
      - how-to/migrate-from-sqlite.md
      - how-to/coming-from-postgresql.md
      - how-to/migrate-from-other-drivers.md
  - Deploy:
      - how-to/go-live.md
      - how-to/directory.md
      - how-to/app.md
      - how-to/services.md
      - how-to/two-servers.md
      - how-to/disk.md
      - how-to/passwords.md
      - how-to/tls.md
  - Operate:
      - how-to/operate.md
      - how-to/cluster-client.md
      - how-to/observe.md
      - how-to/logging.md
      - how-to/backup.md
      - how-to/continuous-backup.md
      - how-to/csv.md
      - how-to/upgrade.md
  - Fix a problem:
      - how-to/failures.md
      - how-to/go-back.md
      - how-to/verify.md
      - how-to/recovery.md
  - Reference:
      - reference/limits.md
      - reference/compatibility.md
      - Driver:
          - reference/options.md
          - reference/errors.md
          - reference/types.md
          - reference/transactions.md
          - reference/concurrent.md
          - reference/differences-from-sqlite3.md
      - SQLAlchemy and Alembic:
          - reference/dialects.md
          - reference/migrations.md
      - Members:
          - reference/node.md
          - reference/directory.md
          - reference/rights.md
          - reference/hazards.md
      - Operations:
          - reference/command-line.md
          - reference/cluster.md
          - reference/metrics.md
          - reference/forks.md
      - API:
          - reference/api/dqlite_dbapi.md
          - reference/api/sqlalchemy_dqlite.md
          - reference/api/dqlite_node.md
  - How it works:
      - explanation/guarantees.md
      - explanation/exactly-once.md
      - explanation/roles.md
      - explanation/security.md
      - explanation/performance.md
  - Contribute:
      - how-to/contribute.md
      - explanation/architecture.md
      - reference/code-map.md
      - reference/protocol.md
      - reference/engine.md
      - changelog.md
