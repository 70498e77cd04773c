//! Compatibility with the records in `golden/released-host`, which release 45c3fca wrote when it deployed a service.
//!
//! The current code must read those records and derive the same release spec, process spec and plan ID from them. The
//! plan consists of the repository's build instructions (recipe) and the operator's configuration (binding), which must
//! still pass validation (`admit`).

use crate::test_env::{TestEnv, allocate_ports};
use idunn::config::admission::admit;
use idunn::config::document::Document;
use idunn::release::instance;
use idunn::store::{ReleaseStore, StateStore};
use idunn_runtime::IdentityBundle;
use std::process::Command;

#[test]
fn released_recipes_bindings_and_records_keep_their_meaning() {
    let env = TestEnv::new(allocate_ports(1));
    let directory = env.path("var/lib/idunn");
    std::fs::create_dir_all(&directory).unwrap();
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/released-host/.");
    assert!(Command::new("cp").args(["-r", fixture]).arg(&directory).status().unwrap().success());
    env.assert_succeeds_with(&["status", "ledger"], "ledger-cf2249f8 is admitted");

    let spec = IdentityBundle::read(&directory.join("bundle")).unwrap().spec().clone();
    let current = StateStore::new(&directory).target(&spec.target).unwrap().unwrap().current().unwrap();
    let built = ReleaseStore::new(&directory).get(&spec.target, &current.release().id()).unwrap();
    assert_eq!(instance::release_spec(&built).unwrap(), current.release());
    assert_eq!(instance::process_spec(&built, current.backend().port_index(), spec.signer), spec);

    let recipe = Document::read("recipe", built.plan.recipe().text().as_bytes()).unwrap();
    let binding = Document::read("binding", built.plan.binding().text().as_bytes()).unwrap();
    let plan = admit(&recipe, &binding).unwrap();
    assert_eq!((plan.id(), plan.enforces_lease()), (current.release().plan, false));
}
