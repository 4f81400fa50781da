"""Keep a file rendered from a Jinja template over services and znodes.

``task`` is the loop. ``template`` compiles and renders, ``sources`` follows what a template reads,
and ``destination`` checks and replaces the file.
"""
