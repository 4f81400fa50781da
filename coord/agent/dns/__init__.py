"""An authoritative DNS server for registered services. It forwards nothing."""
