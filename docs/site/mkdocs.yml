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
  - Guide:
      - index.md
      - guide/choose.md
      - guide/tutorial.md
      - guide/install.md
      - guide/driver.md
      - guide/exactly-once.md
      - guide/sqlalchemy.md
      - guide/alembic.md
      - guide/go-live.md
      - guide/services.md
      - guide/operate.md
      - guide/backup.md
      - guide/guarantees.md
  - Topics:
      - Programs:
          - topics/concurrent.md
          - topics/pool.md
          - topics/locks.md
          - topics/read-near.md
          - topics/extensions.md
          - topics/change-tables.md
      - Frameworks and tests:
          - topics/frameworks.md
          - topics/test-with-pytest.md
      - Move an existing program:
          - topics/any-program.md
          - topics/coming-from-postgresql.md
          - topics/migrate-from-other-drivers.md
          - topics/csv.md
      - Deploy:
          - topics/directory.md
          - topics/passwords.md
          - topics/tls.md
          - topics/security.md
          - topics/disk.md
          - topics/upgrade.md
      - Operate:
          - topics/observe.md
          - topics/kubernetes.md
          - topics/continuous-backup.md
      - Fix a problem:
          - topics/failures.md
          - topics/go-back.md
          - topics/recovery.md
          - topics/forks.md
  - Reference:
      - reference/limits.md
      - reference/compatibility.md
      - reference/performance.md
      - Driver:
          - reference/options.md
          - reference/errors.md
          - reference/types.md
          - reference/transactions.md
      - SQLAlchemy and Alembic:
          - reference/dialects.md
          - reference/indexes.md
          - reference/migrations.md
          - reference/sqlite-revisions.md
      - Members:
          - reference/node.md
          - reference/directory.md
          - reference/roles.md
          - reference/engine.md
      - Operations:
          - reference/command-line.md
          - reference/metrics.md
      - API:
          - reference/api/dqlite_dbapi.md
          - reference/api/sqlalchemy_dqlite.md
          - reference/api/dqlite_node.md
      - changelog.md
  - Contributors:
      - contributors/contribute.md
      - contributors/architecture.md
      - contributors/code-map.md
      - contributors/protocol.md
