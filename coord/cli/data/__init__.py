"""Commands that read, write and watch znodes."""
