//! Gives an HTTPS URL to a server that has no public port.
