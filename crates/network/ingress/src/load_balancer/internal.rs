//! Recognizes the annotations with which a Service asks a cloud for a load balancer in a private network.
//!
//! This server has only public ports, so such a Service gets none.

use k8s_openapi::api::core::v1::Service;

/// Returns the key of the annotation that asks for an internal load balancer, if there is one.
pub(super) fn annotation(service: &Service) -> Option<&str> {
    let mut annotations = service.metadata.annotations.iter().flatten();
    annotations.find(|(key, value)| is_internal(key, value)).map(|(key, _)| key.as_str())
}

fn is_internal(key: &str, value: &str) -> bool {
    let name = key.rsplit('/').next().unwrap_or(key).to_ascii_lowercase();
    let value = value.trim().to_ascii_lowercase();
    let words: Vec<&str> = name.split('-').collect();
    let is_about_load_balancer = key.contains("load-balancer") || key.contains("loadbalancer") || words.contains(&"lb");
    if !is_about_load_balancer {
        return false;
    }
    let is_switch = words.contains(&"internal") || name.ends_with("-private") || name == "disable-public-network";
    if is_switch {
        return !["", "false"].contains(&value.as_str());
    }
    ["internal", "intranet", "private"].contains(&value.as_str())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_annotations_of_the_clouds_are_recognized() {
        for (key, value, expected) in [
            ("service.beta.kubernetes.io/aws-load-balancer-internal", "0.0.0.0/0", true),
            ("service.beta.kubernetes.io/aws-load-balancer-scheme", "internal", true),
            ("service.beta.kubernetes.io/azure-load-balancer-internal", "true", true),
            ("service.beta.kubernetes.io/openstack-internal-load-balancer", "true", true),
            ("service.beta.kubernetes.io/do-loadbalancer-network", "INTERNAL", true),
            ("service.beta.kubernetes.io/alibaba-cloud-loadbalancer-address-type", "intranet", true),
            ("service.kubernetes.io/ibm-load-balancer-cloud-provider-ip-type", "private", true),
            ("service.beta.kubernetes.io/scw-loadbalancer-private", "true", true),
            ("oci-network-load-balancer.oraclecloud.com/internal", "true", true),
            ("networking.gke.io/load-balancer-type", "Internal", true),
            ("load-balancer.hetzner.cloud/disable-public-network", "true", true),
            ("service.beta.kubernetes.io/azure-load-balancer-internal", "false", false),
            ("service.beta.kubernetes.io/aws-load-balancer-scheme", "internet-facing", false),
            ("load-balancer.hetzner.cloud/use-private-ip", "true", false),
            ("external-dns.alpha.kubernetes.io/internal-hostname", "db.corp.test", false),
        ] {
            assert_eq!(super::is_internal(key, value), expected, "{key}: {value}");
        }
    }
}
