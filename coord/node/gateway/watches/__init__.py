"""Opens watches, matches applied changes against them and replays missed events."""
