"""An application on one of the `Hosts`, which prints a number for each step and ends at a flaw."""

from tests.support.guides import blocks

# Counters, a queue and a subscriber, with redis-py at its defaults. Any error ends the program, and
# so does a count, job or message that is lost or repeated.
COUNTERS_QUEUE_AND_SUBSCRIBER = """
import itertools, os, threading, time, traceback, redis
client = redis.from_url(os.environ["REDIS_URL"])
subscriber = client.pubsub()
subscriber.subscribe("news")
assert subscriber.get_message(timeout=60)["type"] == "subscribe"
messages = subscriber.listen()

def next_job():
    while not (popped := client.blpop("jobs", 1)):
        pass
    return popped[1]

def sends(command, name):
    return lambda number: (command(name, number), time.sleep(0.002), number)[-1]

steps = [
    *(lambda _, name=name: client.incr(name) for name in ("a", "b", "c")),
    sends(client.rpush, "jobs"), lambda _: next_job(),
    sends(client.publish, "news"), lambda _: next(messages)["data"],
]
done = [0] * len(steps)

def repeat(place):
    try:
        for number in itertools.count(1):
            result = int(steps[place](number))
            assert result == number, f"step {place} got {result} in place of {number}"
            done[place] = number
    except BaseException:
        traceback.print_exc()
        os._exit(1)

for place in range(len(steps)):
    threading.Thread(target=repeat, args=(place,)).start()
while True:
    before = list(done)
    time.sleep(0.02)
    while any(now == then for now, then in zip(done, before)):
        time.sleep(0.02)
    print(min(done), flush=True)
"""


class Application:
    """A service of an ordinary user. By default, its unit has the lines of the guide."""

    def __init__(self, hosts, host, program, *, url=""):
        self._hosts, self._host = hosts, host
        (unit,) = blocks("Add a gateway", "ini", page="deploy.md")
        if url:
            unit = f"[Service]\nEnvironment=REDIS_URL={url}\n"
        unit += "User=nobody\nExecStart=/opt/raftkv/bin/python /usr/local/src/shop.py\n"
        host.file("/usr/local/src/shop.py").write_text(program)
        host.file("/etc/systemd/system/shop.service").write_text(unit)
        host.type("chmod 644 /usr/local/src/shop.py; systemctl daemon-reload; systemctl start shop")
        self.wait_for_writes()

    def counts(self):
        log = self._host.log("shop")
        assert "Traceback" not in log, log[log.find("Traceback") :]
        return [int(line) for line in log.splitlines() if line.isdecimal()]

    def wait_for_writes(self):
        goal = len(self.counts()) + 20
        self._hosts.wait_until(lambda: len(self.counts()) >= goal, "writes of the application")
