//! The Rust types that give the built-in kinds their schemas.

use crate::schema::convert::{Components, Converter};
use k8s_openapi::api;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration;
use std::sync::OnceLock;

/// Every type of the built-in kinds by OpenAPI component name, with the type's own description.
pub fn components() -> &'static Components {
    static COMPONENTS: OnceLock<Components> = OnceLock::new();
    COMPONENTS.get_or_init(|| {
        let mut converter = Converter::default();
        add_core_types(&mut converter);
        add_workload_types(&mut converter);
        add_access_control_types(&mut converter);
        add_extension_types(&mut converter);
        add_infrastructure_types(&mut converter);
        converter.finish()
    })
}

fn add_core_types(converter: &mut Converter) {
    converter.add::<api::core::v1::Binding>();
    converter.add::<api::core::v1::ComponentStatus>();
    converter.add::<api::core::v1::ConfigMap>();
    converter.add::<api::core::v1::Endpoints>();
    converter.add::<api::core::v1::Event>();
    converter.add::<api::core::v1::LimitRange>();
    converter.add::<api::core::v1::Namespace>();
    converter.add::<api::core::v1::Node>();
    converter.add::<api::core::v1::PersistentVolume>();
    converter.add::<api::core::v1::PersistentVolumeClaim>();
    converter.add::<api::core::v1::Pod>();
    converter.add::<api::core::v1::PodTemplate>();
    converter.add::<api::core::v1::ReplicationController>();
    converter.add::<api::core::v1::ResourceQuota>();
    converter.add::<api::core::v1::Secret>();
    converter.add::<api::core::v1::Service>();
    converter.add::<api::core::v1::ServiceAccount>();
}

fn add_workload_types(converter: &mut Converter) {
    converter.add::<api::apps::v1::ControllerRevision>();
    converter.add::<api::apps::v1::DaemonSet>();
    converter.add::<api::apps::v1::Deployment>();
    converter.add::<api::apps::v1::ReplicaSet>();
    converter.add::<api::apps::v1::StatefulSet>();
    converter.add::<api::autoscaling::v1::HorizontalPodAutoscaler>();
    converter.add::<api::autoscaling::v1::Scale>();
    converter.add::<api::autoscaling::v2::HorizontalPodAutoscaler>();
    converter.add::<api::batch::v1::CronJob>();
    converter.add::<api::batch::v1::Job>();
    converter.add::<api::policy::v1::Eviction>();
    converter.add::<api::policy::v1::PodDisruptionBudget>();
    converter.add::<api::scheduling::v1::PriorityClass>();
}

fn add_access_control_types(converter: &mut Converter) {
    converter.add::<api::authentication::v1::SelfSubjectReview>();
    converter.add::<api::authentication::v1::TokenRequest>();
    converter.add::<api::authentication::v1::TokenReview>();
    converter.add::<api::authorization::v1::LocalSubjectAccessReview>();
    converter.add::<api::authorization::v1::SelfSubjectAccessReview>();
    converter.add::<api::authorization::v1::SelfSubjectRulesReview>();
    converter.add::<api::authorization::v1::SubjectAccessReview>();
    converter.add::<api::certificates::v1::CertificateSigningRequest>();
    converter.add::<api::flowcontrol::v1::FlowSchema>();
    converter.add::<api::flowcontrol::v1::PriorityLevelConfiguration>();
    converter.add::<api::rbac::v1::ClusterRole>();
    converter.add::<api::rbac::v1::ClusterRoleBinding>();
    converter.add::<api::rbac::v1::Role>();
    converter.add::<api::rbac::v1::RoleBinding>();
}

fn add_extension_types(converter: &mut Converter) {
    converter.add::<api::admissionregistration::v1::MutatingAdmissionPolicy>();
    converter.add::<api::admissionregistration::v1::MutatingAdmissionPolicyBinding>();
    converter.add::<api::admissionregistration::v1::MutatingWebhookConfiguration>();
    converter.add::<api::admissionregistration::v1::ValidatingAdmissionPolicy>();
    converter.add::<api::admissionregistration::v1::ValidatingAdmissionPolicyBinding>();
    converter.add::<api::admissionregistration::v1::ValidatingWebhookConfiguration>();
    converter.add::<apiextensions::v1::CustomResourceDefinition>();
    converter.add::<apiregistration::v1::APIService>();
}

fn add_infrastructure_types(converter: &mut Converter) {
    converter.add::<api::coordination::v1::Lease>();
    converter.add::<api::discovery::v1::EndpointSlice>();
    converter.add::<api::events::v1::Event>();
    converter.add::<api::networking::v1::IPAddress>();
    converter.add::<api::networking::v1::Ingress>();
    converter.add::<api::networking::v1::IngressClass>();
    converter.add::<api::networking::v1::NetworkPolicy>();
    converter.add::<api::networking::v1::ServiceCIDR>();
    converter.add::<api::node::v1::RuntimeClass>();
    converter.add::<api::resource::v1::DeviceClass>();
    converter.add::<api::resource::v1::ResourceClaim>();
    converter.add::<api::resource::v1::ResourceClaimTemplate>();
    converter.add::<api::resource::v1::ResourceSlice>();
    converter.add::<api::storage::v1::CSIDriver>();
    converter.add::<api::storage::v1::CSINode>();
    converter.add::<api::storage::v1::CSIStorageCapacity>();
    converter.add::<api::storage::v1::StorageClass>();
    converter.add::<api::storage::v1::VolumeAttachment>();
    converter.add::<api::storage::v1::VolumeAttributesClass>();
}
