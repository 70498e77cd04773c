//! Installs, supervises and upgrades the server on a host.
