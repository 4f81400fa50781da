"""``coord dev``: a supervised cluster on the local machine."""
