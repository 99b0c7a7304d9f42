"""Frameworks with default settings: `frameworks.py NAME plain|sentinel PORT JOB_TIMEOUT`.

See tests/standalone/frameworks.rs for the protocol. Celery and RQ run their own worker in a child
process, which imports this file.
"""

import os
import subprocess
import sys
import threading
import time

import redis

if __name__ == "__main__":
    os.environ["FRAMEWORK_ARGUMENTS"] = " ".join(sys.argv[1:])
NAME, MODE, PORT, JOB_TIMEOUT = os.environ["FRAMEWORK_ARGUMENTS"].split()
URL = f"redis://127.0.0.1:{PORT}"
errors = []

if MODE == "sentinel":
    client = redis.Sentinel([("127.0.0.1", int(PORT))]).master_for("mymaster")
else:
    client = redis.Redis.from_url(URL)


def job(number):
    return client.hincrby(f"runs:{NAME}", number, 1)


def start_worker(*arguments):
    """Runs `python -m ...` for as long as this process lives. An exit counts as an error."""
    command = ["setpriv", "--pdeathsig", "KILL", sys.executable, "-B", "-m", *arguments]

    def supervise():
        while True:
            errors.append(subprocess.run(command, cwd=os.path.dirname(__file__), stdout=sys.stderr))

    threading.Thread(target=supervise, daemon=True).start()


if NAME == "celery":
    import celery

    url = URL.replace("redis", "sentinel") if MODE == "sentinel" else URL
    app = celery.Celery("frameworks", broker=url, backend=url)
    app.conf.broker_transport_options = {"master_name": "mymaster"}
    app.conf.result_backend_transport_options = {"master_name": "mymaster"}
    task = app.task(job, name="job")


def start_celery():
    start_worker("celery", "--app", "frameworks", "worker", "--pool", "solo")
    return lambda number: task.delay(number).get(timeout=int(JOB_TIMEOUT))


def start_rq():
    import rq

    start_worker("rq.cli", "worker", "--url", URL, "--quiet")
    queue = rq.Queue(connection=client)

    def run(number):
        result = queue.enqueue("frameworks.job", number).latest_result(timeout=int(JOB_TIMEOUT))
        assert result.return_value == 1

    return run


def start_django():
    from django.conf import settings

    backend = "django.core.cache.backends.redis.RedisCache"
    settings.configure(CACHES={"default": {"BACKEND": backend, "LOCATION": URL}})
    from django.core.cache import cache

    def run(number):
        values = {f"a{number}": number, f"b{number}": "text"}
        cache.set_many(values)
        assert cache.get_many(values) == values
        assert cache.incr(f"a{number}") == number + 1
        job(number)

    return run


def main():
    starters = {"celery": start_celery, "rq": start_rq, "django": start_django}
    run = starters[NAME]() if NAME in starters else job
    stop, completed = threading.Event(), []

    def submit_jobs():
        while not stop.wait(0.01):
            try:
                completed.append(run(len(completed) + len(errors)))
            except Exception as error:
                errors.append(error)
                print(repr(error), file=sys.stderr)
                time.sleep(0.1)

    thread = threading.Thread(target=submit_jobs, daemon=True)
    thread.start()
    for line in sys.stdin:
        if line.strip() == "stop":
            break
        target = len(completed) + 3
        while len(completed) < target:
            time.sleep(0.01)
        print("busy", flush=True)
    stop.set()
    thread.join()
    repeated = sum(int(runs) > 1 for runs in client.hvals(f"runs:{NAME}"))
    print(f"{len(errors)} errors, {repeated} repeated", flush=True)


if __name__ == "__main__":
    main()
