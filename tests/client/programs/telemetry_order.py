"""Sets OpenTelemetry up around a client that leads: telemetry_order.py HOSTS STEP..."""

from __future__ import annotations

import importlib
import sys

from coord_client import sync
from tests.support.polling import wait_until

for step in sys.argv[2:]:
    if step == "import":
        importlib.import_module("opentelemetry.trace")
    elif step == "lead":
        client = sync.connect(sys.argv[1]).start()
        leadership = client.election("/leader", "me").campaign()
    else:
        from opentelemetry import metrics, trace
        from opentelemetry.sdk.metrics import MeterProvider
        from opentelemetry.sdk.metrics.export import InMemoryMetricReader
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import SimpleSpanProcessor, in_memory_span_exporter

        exporter, reader = in_memory_span_exporter.InMemorySpanExporter(), InMemoryMetricReader()
        provider = TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(exporter))
        trace.set_tracer_provider(provider)
        metrics.set_meter_provider(MeterProvider([reader]))


def levels():
    """The clients that are connected and the leaderships, once there are such metrics."""
    data = reader.get_metrics_data()
    found = data.resource_metrics[0].scope_metrics[0].metrics if data else []
    return {
        value: point.value
        for metric in found
        if metric.name in ("coord.client.connections", "coord.client.leader")
        for point in metric.data.data_points
        for value in point.attributes.values()
    }


wait_until(lambda: len(levels()) >= 3)  # The client is idle.
assert levels() == {"connected": 1, "suspended": 0, "/leader": 1}
client.sync()
client.close()
assert levels() == {"connected": 0, "suspended": 0, "/leader": 0}
assert "coord sync" in [span.name for span in exporter.get_finished_spans()]
sys.stdout.write("done\n")
