"""The functions that RQ runs in `test_applications.py`."""

import time

import rq


def add(a, b):
    return a + b


def total():
    return sum(job.return_value() for job in rq.get_current_job().fetch_dependencies())


def clock():
    return time.time()


def flaky(failures):
    job = rq.get_current_job()
    attempt = job.connection.incr(f"attempts:{job.id}")
    if attempt <= failures:
        raise ValueError("planned failure")
    return attempt
