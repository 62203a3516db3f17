"""Two LiteLLM proxies share their cache: the second repeats what the first has answered."""

import json

from tests.support.free_ports import free_port
from tests.support.sharing.recipe import Recipe, fetch

# This model calls no provider. Each of its answers has a new id.
_MODEL = {"model_name": "mock", "litellm_params": {"model": "openai/mock", "mock_response": "yes"}}
_KEY = "sk-" + "secret" * 6


class LiteLLM(Recipe):
    def set_up(self):
        self.environment |= {"LITELLM_LOCAL_MODEL_COST_MAP": "True", "LITELLM_MASTER_KEY": _KEY}
        text = f"{self.settings('yaml')[0]}model_list: {json.dumps([_MODEL])}\n"
        config = self.write("config.yaml", text)
        self._second, self._ids = free_port(), []
        for port in (self.port, self._second):
            self.serve(self.program, "--config", config, "--host", "127.0.0.1", "--port", port,
                       "--telemetry", "False")  # fmt: skip
            self.wait_for_page(f"http://127.0.0.1:{port}/health/liveliness")

    def _answer_id(self, port, number, **options):
        body = {"model": "mock", "messages": [{"role": "user", "content": str(number)}], **options}
        url = f"http://127.0.0.1:{port}/chat/completions"
        return fetch(url, body, {"Authorization": f"Bearer {_KEY}"})["id"]

    def _repeated_id(self, number):
        return self._answer_id(self._second, number, cache={"no-store": True})

    def work(self, number):
        self._ids.append(self._answer_id(self.port, number))
        # The proxy answers first, and stores afterwards.
        self.wait_until(lambda: self._repeated_id(number) == self._ids[number], "a cached answer")

    def check(self, count):
        assert len(set(self._ids)) == count
        assert [self._repeated_id(number) for number in range(count)] == self._ids
