//! An embeddable Kubernetes control plane.
