//! Divides clusters among the replicas of a server.
