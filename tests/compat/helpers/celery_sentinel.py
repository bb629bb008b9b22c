"""The application of `celery_tasks.py`, configured for Sentinel. Only a worker imports this."""

from celery_tasks import app

OPTIONS = {"master_name": "mymaster", "sentinel_kwargs": {"retry": None}}
app.conf.update(broker_transport_options=OPTIONS, result_backend_transport_options=OPTIONS)
