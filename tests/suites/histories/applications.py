"""The applications, and how each `env.py` learns of the database.

`worker` imports this module in the application's environment, and calls `prepare` there.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest import mock
from uuid import UUID

#: The end of each UUID that is the same on both databases: those of `samples` and of `worker`.
SEEDED = "5eed"


def seeded_uuid(random: Random) -> UUID:
    """Return a UUID that `state.is_random` tells apart from one that a database made."""
    return UUID(random.randbytes(14).hex() + SEEDED, version=4)


def by_config(config: Any, url: str) -> None:
    """The usual way: `env.py` reads `sqlalchemy.url`."""
    config.set_main_option("sqlalchemy.url", url)


def by_variable(name: str) -> Callable[[Any, str], None]:
    """`env.py` uses the application's own engine, whose URL is in an environment variable."""
    return lambda config, url: os.environ.update({name: url})


def prepare_airflow(config: Any, url: str) -> None:
    """Airflow rejects a URL that starts with "sqlite" and has no absolute path."""
    from airflow import settings

    settings.SQL_ALCHEMY_CONN = url
    with mock.patch.object(settings, "_is_sqlite_db_path_relative", return_value=False):
        settings.configure_orm()


def prepare_argilla(config: Any, url: str) -> None:
    """Argilla derives the URL for migrations from its async one by dropping the driver."""
    mock.patch("argilla_server.database.database_url_sync", return_value=url).start()


def prepare_mlflow(config: Any, url: str) -> None:
    """MLflow creates its first tables from models, before the first revision."""
    from mlflow.store.tracking.dbmodels import initial_models, models  # noqa: F401

    by_config(config, url)
    config.attributes["initial_metadata"] = initial_models.Base.metadata


def prepare_prefect(config: Any, url: str) -> None:
    """Prefect's `env.py` expects to run in a worker thread of the server's event loop."""
    by_variable("PREFECT_SERVER_DATABASE_CONNECTION_URL")(config, url)
    runner = "prefect.utilities.asyncutils.run_async_from_worker_thread"
    mock.patch(runner, lambda function: asyncio.run(function())).start()


def prepare_zenml(config: Any, url: str) -> None:
    """ZenML's store accepts only URLs of files and of MySQL; `env.py` needs little of it."""
    from sqlalchemy import create_engine

    store = SimpleNamespace(engine=create_engine(url), secrets_store=SimpleNamespace(TYPE="sql"))
    mock.patch("zenml.zen_stores.sql_zen_store.SqlZenStore", return_value=store).start()


@dataclass(frozen=True)
class Application:
    """An application from PyPI with an Alembic history."""

    name: str
    requirements: tuple[str, ...]
    #: The folder of `env.py`, as a path in site-packages.
    scripts: str
    prepare: Callable[[Any, str], None] = by_config
    is_async: bool = False
    #: The folder of the revisions, within `scripts`.
    versions: str = "versions"
    #: Dependencies that have no wheel, and that the history does not import.
    excluded: tuple[str, ...] = ()
    #: Environment variables; most of them switch off telemetry and checks for updates.
    variables: Mapping[str, str] = field(default_factory=dict)
    #: Values that the revisions expect, by pattern of `table.column`.
    values: Mapping[str, tuple[Any, ...]] = field(default_factory=dict)
    #: Patterns of nullable columns that the revisions expect to be filled.
    required: tuple[str, ...] = ()
    #: Tables that the revisions expect to have one row.
    single_row: tuple[str, ...] = ()
    #: By revision, a function of it that is replaced by one that does nothing.
    disabled: Mapping[str, str] = field(default_factory=dict)


APPLICATIONS = {
    application.name: application
    for application in (
        Application(
            "airflow",
            ("apache-airflow-core==3.3.2",),
            "airflow/migrations",
            prepare_airflow,
            variables={"AIRFLOW__CORE__LOAD_EXAMPLES": "false", "SCARF_ANALYTICS": "false"},
            values={
                "serialized_dag.data_compressed": (None,),
                "trigger.kwargs": ('{"delta": 5}',),
                "*_note.user_id": (None,),  # a downgrade makes it a foreign key
            },
            required=("dag_run.*_date", "dag_run.data_interval_*", "serialized_dag.data"),
        ),
        Application(
            "argilla",
            ("argilla-server==2.8.0",),
            "argilla_server/alembic",
            prepare_argilla,
            variables={"ARGILLA_ENABLE_TELEMETRY": "0", "HF_HUB_DISABLE_TELEMETRY": "1"},
        ),
        Application(
            "dstack",
            ("dstack[server]==0.22.5",),
            "dstack/_internal/server/migrations",
            by_variable("DSTACK_DATABASE_URL"),
            is_async=True,
            excluded=("www-authenticate",),
            values={"repos.creds": ('{"protocol": "ssh"}',), "repos.info": ('{"repo_name": "a"}',)},
            required=("instances.pool_id", "instances.region", "codes.blob"),
        ),
        Application(
            "langflow",
            ("langflow-base==1.13.0",),
            "langflow/alembic",
            is_async=True,
            excluded=("ibm-watsonx-ai",),
            variables={"LANGFLOW_DO_NOT_TRACK": "true", "LITELLM_LOCAL_MODEL_COST_MAP": "True"},
            required=("variable.name", "variable.value", "apikey.name", "message.text"),
        ),
        Application(
            "mlflow",
            ("mlflow-skinny==3.19.0",),
            "mlflow/store/db_migrations",
            prepare_mlflow,
            variables={"MLFLOW_DISABLE_TELEMETRY": "true"},
            values={
                "issues.categories": ('["Latency", "cost"]', None),
                "spans.dimension_attributes": ("{}", None),
            },
            required=("runs.experiment_id",),
        ),
        Application(
            "optuna",
            ("optuna==5.1.0",),
            "optuna/storages/_rdb/alembic",
            values={
                "studies.direction": ("MINIMIZE", "MAXIMIZE"),
                "trial_params.distribution_json": (
                    '{"name": "UniformDistribution", "attributes": {"low": 0.0, "high": 1.5}}',
                ),
            },
            required=("*.trial_id", "*.study_id", "trial_values.value", "trials.value"),
        ),
        Application(
            "phoenix",
            ("arize-phoenix==20.26.1", "opentelemetry-sdk==1.45.0"),
            "phoenix/db/migrations",
            is_async=True,
            variables={"PHOENIX_TELEMETRY_ENABLED": "false"},
        ),
        Application(
            "prefect",
            ("prefect==3.9.8",),
            "prefect/server/database/_migrations",
            prepare_prefect,
            is_async=True,
            versions="versions/sqlite",
            variables={"PREFECT_SERVER_ANALYTICS_ENABLED": "false"},
            required=("log.flow_run_id",),
        ),
        Application(
            "zenml",
            ("zenml[local]==0.98.0",),
            "zenml/zen_stores/migrations",
            prepare_zenml,
            variables={"ZENML_ANALYTICS_OPT_IN": "false"},
            values={
                "project*.name": ("default",),
                "workspace.name": ("default",),
                "server_settings.onboarding_state": ('["connect_zenml"]',),
                "artifact*.is_cached": (0,),
                "*.step_configurations": ('{"train": {"spec": {}, "config": {"name": "train"}}}',),
                "model*.tags": ('["vision", "beta"]',),
            },
            required=("*.project_id", "*.workspace_id", "flavor.config_schema"),
            single_row=("identity", "project", "projectschema", "server_settings", "workspace"),
            # It changes a setting of MySQL, and raises an error for SQLite.
            disabled={"728c6369cfaa": "_disable_primary_key_requirement_if_necessary"},
        ),
    )
}
