//! An SSH server that rents a VM for each session.
