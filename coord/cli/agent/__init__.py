"""Commands that run the agent's tasks: discovery, templates, failover and schedules."""
