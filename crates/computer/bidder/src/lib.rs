//! Rents out this host's VMs on the compute market.
