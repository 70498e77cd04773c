//! Compatibility with the records in `golden/released-host`, which release 45c3fca wrote when it deployed a service.
//!
//! The current code must read those records and derive the same values from them: the summary of the deployed
//! (`admitted`) release (`sealed`), the identity that its process must report (`expected`), and the ID of its plan. The
//! plan consists of the repository's recipe and the operator's binding, which must still pass validation (`admit`).

use crate::test_env::{TestEnv, allocate_ports};
use idunn::config::admission::admit;
use idunn::config::document::Document;
use idunn::release::incarnation;
use idunn::store::{Control, Releases};
use idunn_runtime::Bundle;
use std::process::Command;

#[test]
fn released_recipes_bindings_and_records_keep_their_meaning() {
    let env = TestEnv::new(allocate_ports(1));
    let directory = env.path("var/lib/idunn");
    std::fs::create_dir_all(&directory).unwrap();
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/released-host/.");
    assert!(Command::new("cp").args(["-r", fixture]).arg(&directory).status().unwrap().success());
    env.assert_output(&["status", "ledger"], 0, "ledger-cf2249f8 is admitted");

    let expected = Bundle::read(&directory.join("bundle")).unwrap().expected;
    let admitted = Control::new(&directory).target(&expected.target).unwrap().unwrap().admitted.unwrap();
    let built = Releases::new(&directory).get(&expected.target, &admitted.sealed.release).unwrap();
    assert_eq!(incarnation::sealed(&built).unwrap(), admitted.sealed);
    assert_eq!(incarnation::expected(&built, admitted.member.slot, expected.signer), expected);

    let recipe = Document::read("recipe", built.plan.recipe().text().as_bytes()).unwrap();
    let binding = Document::read("binding", built.plan.binding().text().as_bytes()).unwrap();
    let plan = admit(&recipe, &binding).unwrap();
    assert_eq!((plan.id(), plan.enforces_lease()), (admitted.sealed.plan, false));
}
