"""``coord pod``: what the pods of the Helm chart run."""
