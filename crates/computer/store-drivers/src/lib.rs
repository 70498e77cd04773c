//! The etcd and PostgreSQL drivers of the store.
