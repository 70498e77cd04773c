//! The host's cache of container images.
