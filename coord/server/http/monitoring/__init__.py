"""Health probes, Prometheus metrics and the samples behind the charts of the web UI."""
