#!/usr/bin/env bash
# apache-airflow-providers-celery 3.26.0 allows Celery 5.7.0, but its executor cannot be imported with that version.
#
# The provider imports `retry` from `celery.backends.database`, which 5.7.0 no longer has. An installation without
# Airflow's constraints file gets 5.7.0, and its workers blame the version of Airflow. Celery 5.6.3 works.
cd "$(dirname "$0")"
packages=(apache-airflow==3.3.2 apache-airflow-providers-celery==3.26.0 celery==5.7.0)
. ./python.sh
export AIRFLOW_HOME=$folder/airflow
observe <<'END'
try:
    import airflow.providers.celery.executors.celery_executor
except ImportError as error:
    seen = str(error).partition(" (")[0]
else:
    seen = None
expect("error of the import", seen, "cannot import name 'retry' from 'celery.backends.database'")
END
