//! The built-in Ingress controller and load balancer.
