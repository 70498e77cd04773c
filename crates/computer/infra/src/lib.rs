//! Rents the VMs that Infra objects and records declare.
