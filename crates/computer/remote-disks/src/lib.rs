//! Serves volumes and images to nodes on other hosts.
