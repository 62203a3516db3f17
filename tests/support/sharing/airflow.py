"""Airflow sends the tasks of a DAG to a Celery worker; each task appends its name to a file."""

from tests.support.sharing.postgres import Postgres
from tests.support.sharing.recipe import Recipe, fetch

_TASKS = 3
_DAG = f"""
from airflow.providers.standard.operators.bash import BashOperator
from airflow.sdk import DAG

with DAG("shared", is_paused_upon_creation=False):
    for n in range({_TASKS}):
        BashOperator(task_id=f"t{{n}}", bash_command="echo {{{{ run_id }}}}.%d >> $RUNS" % n)
"""


class Airflow(Recipe):
    def set_up(self):
        self._postgres = Postgres(self)
        self.write("airflow.cfg", self.settings("ini")[0])
        self.write("dags/shared.py", _DAG)
        self.environment |= {
            "RUNS": str(self._runs),
            "AIRFLOW_HOME": str(self.home),
            "AIRFLOW__API__BASE_URL": self.url,
            "AIRFLOW__API_AUTH__JWT_SECRET": "secret" * 12,
            "AIRFLOW__CORE__LOAD_EXAMPLES": "False",
            "AIRFLOW__CORE__SIMPLE_AUTH_MANAGER_ALL_ADMINS": "True",
            "AIRFLOW__DATABASE__SQL_ALCHEMY_CONN": self._postgres.url,
        }
        self.run(self.program, "db", "migrate")
        self.run(self.program, "dags", "reserialize")
        self.serve(self.program, "api-server", "--host", "127.0.0.1", "--port", self.port)
        self.serve(self.program, "scheduler", "--skip-serve-logs")
        self.serve(self.program, "celery", "worker", "--skip-serve-logs", "--concurrency", 2)
        token = self.wait_until(lambda: fetch(f"{self.url}/auth/token"), "a token")
        self._token = {"Authorization": f"Bearer {token['access_token']}"}
        self.wait_for_log(" ready.")

    def work(self, number):
        runs = f"{self.url}/api/v2/dags/shared/dagRuns"
        fetch(runs, {"dag_run_id": f"r{number}", "logical_date": None}, self._token)
        self.wait_until(lambda: fetch(f"{runs}/r{number}", None, self._token)["end_date"], "a run")

    def check(self, count):
        assert self.runs() == {
            f"r{run}.{task}": 1 for run in range(count) for task in range(_TASKS)
        }
        states = self._postgres.rows("select state, try_number from task_instance")
        assert states == ["success|1"] * count * _TASKS
