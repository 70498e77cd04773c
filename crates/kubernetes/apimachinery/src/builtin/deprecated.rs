//! Former names of renamed public items in [`crate::builtin`]. Each item is re-exported from its original path.

pub(crate) mod top_level {
    use crate::builtin::*;
    use crate::definition::GroupResource;

    #[deprecated(note = "renamed to `field_selector_paths`")]
    pub fn selected_from(kind: &GroupResource, field: &str) -> &'static [&'static str] {
        field_selector_paths(kind, field)
    }

    #[deprecated(note = "renamed to `validates_finalizers`")]
    pub fn knows_finalizers(kind: &GroupResource) -> bool {
        validates_finalizers(kind)
    }
}

pub(crate) mod admission {
    use crate::builtin::admission::*;
    use serde_json::Value;

    #[deprecated(note = "renamed to `taint_new_node`")]
    pub fn taint_new(node: &mut Value) {
        taint_new_node(node)
    }

    #[deprecated(note = "renamed to `check_node_write`")]
    pub fn check_own(node_name: &str, new: &Value, old: &Value) -> Result<(), String> {
        check_node_write(node_name, new, old)
    }

    #[deprecated(note = "renamed to `PodAdmissionContext`")]
    pub type Surroundings = PodAdmissionContext;

    #[deprecated(note = "renamed to `PodDependencies`")]
    pub type Needs<'a> = PodDependencies<'a>;

    #[deprecated(note = "renamed to `dependencies`")]
    pub fn needs(pod: &Value) -> PodDependencies<'_> {
        dependencies(pod)
    }

    #[deprecated(note = "renamed to `mutate`")]
    pub fn complete(pod: &mut Value, context: &PodAdmissionContext) -> Result<(), String> {
        mutate(pod, context)
    }

    #[deprecated(note = "renamed to `mutate_update`")]
    pub fn complete_changed(pod: &mut Value) {
        mutate_update(pod)
    }
}

pub(crate) mod classes {
    use crate::builtin::admission::classes::*;
    use serde_json::Value;

    #[deprecated(note = "renamed to `is_expansion`")]
    pub fn grows(new: &Value, old: &Value) -> bool {
        is_expansion(new, old)
    }

    #[deprecated(note = "renamed to `check_expansion`")]
    pub fn check_growth(old: &Value, class: Option<&Value>) -> Result<(), String> {
        check_expansion(old, class)
    }

    pub use crate::builtin::admission::classes::KindWithClass as Classified;

    impl KindWithClass {
        #[deprecated(note = "renamed to `needs_default`")]
        pub fn is_open(self, object: &Value) -> bool {
            self.needs_default(object)
        }

        #[deprecated(note = "renamed to `apply_default`")]
        pub fn complete(self, object: &mut Value, classes: &[Value]) {
            self.apply_default(object, classes)
        }
    }

    #[deprecated(note = "renamed to `claim_class`")]
    pub fn of_claim(claim: &Value) -> Option<&str> {
        claim_class(claim)
    }
}

pub(crate) mod quota {
    use crate::builtin::admission::quota::*;
    use crate::definition::GroupResource;
    use serde_json::Value;
    use std::collections::BTreeSet;

    #[deprecated(note = "renamed to `is_tracked`")]
    pub fn counts(kind: &GroupResource) -> bool {
        is_tracked(kind)
    }

    #[deprecated(note = "renamed to `update_affects_usage`")]
    pub fn may_differ(kind: &GroupResource, old: &Value, new: &Value) -> bool {
        update_affects_usage(kind, old, new)
    }

    #[deprecated(note = "renamed to `tracked_kinds`")]
    pub fn counted(quota: &Value) -> BTreeSet<GroupResource> {
        tracked_kinds(quota)
    }

    #[deprecated(note = "renamed to `UsageCounter`")]
    pub type Count<'a> = UsageCounter<'a>;
}

pub(crate) mod security {
    use crate::builtin::admission::security::*;
    use crate::definition::GroupResource;
    use serde_json::Value;

    #[deprecated(note = "renamed to `evaluate`")]
    pub fn judge(namespace: &Value, kind: &GroupResource, object: &Value) -> Verdict {
        evaluate(namespace, kind, object)
    }

    #[deprecated(note = "renamed to `applies_to`")]
    pub fn concerns(kind: &GroupResource) -> bool {
        applies_to(kind)
    }

    #[deprecated(note = "renamed to `is_significant_update`")]
    pub fn matters(new: &Value, old: &Value) -> bool {
        is_significant_update(new, old)
    }

    #[deprecated(note = "renamed to `check_existing_pods`")]
    pub fn review(namespace: &Value, pods: &[Value], total: usize) -> Vec<String> {
        check_existing_pods(namespace, pods, total)
    }

    impl LevelVersion {
        #[deprecated(note = "renamed to `is_privileged`")]
        pub fn is_open(self) -> bool {
            self.is_privileged()
        }
    }

    #[deprecated(note = "renamed to `LevelVersion`")]
    pub type Demand = LevelVersion;
}

pub(crate) mod signers {
    use crate::builtin::admission::signers::*;
    use serde_json::Value;
    use std::time::Duration;

    #[deprecated(note = "renamed to `awaits_signing`")]
    pub fn is_due(request: &Value) -> bool {
        awaits_signing(request)
    }

    #[deprecated(note = "renamed to `set_certificate`")]
    pub fn answer(request: &mut Value, certificate: &str) {
        set_certificate(request, certificate)
    }

    #[deprecated(note = "renamed to `RETENTION`")]
    pub const KEPT: Duration = RETENTION;

    #[deprecated(note = "renamed to `extra_retention`")]
    pub fn kept_longer(request: &Value) -> Option<Duration> {
        extra_retention(request)
    }

    #[deprecated(note = "renamed to `AltNameCounts`")]
    pub type Alternatives = AltNameCounts;
}

pub(crate) mod apiextensions {
    use crate::builtin::apiextensions::*;
    use serde_json::Value;

    #[deprecated(note = "renamed to `CrdVersions`")]
    pub type Brought = CrdVersions;

    #[deprecated(note = "renamed to `crd_versions`")]
    pub fn brought(crd: &Value) -> CrdVersions {
        crd_versions(crd)
    }
}

pub(crate) mod certificates {
    use crate::auth::UserInfo;
    use crate::builtin::certificates::*;
    use serde_json::Value;

    #[deprecated(note = "renamed to `set_requester`")]
    pub fn requested_by(request: &mut Value, user: &UserInfo) {
        set_requester(request, user)
    }
}

pub(crate) mod policy {
    use crate::builtin::policy::*;
    use crate::status::ApiError;
    use serde_json::Value;

    #[deprecated(note = "renamed to `charge_eviction`")]
    pub fn take(budget: &mut Value, pod: &str, now: &str) -> Result<(), ApiError> {
        charge_eviction(budget, pod, now)
    }
}
