“²cultcache.store.v1’—¶idunn.built_release.v1³idunn.built_release¹idunn.built_release.v1.v1¶idunn.built_release.v1Ù@{"schema":"idunn.built_release.v1","type":"idunn.built_release"}‘¶idunn.built_release.v1—¸idunn.release_summary.v1µidunn.release_summary»idunn.release_summary.v1.v1¸idunn.release_summary.v1ÙD{"schema":"idunn.release_summary.v1","type":"idunn.release_summary"}‘¸idunn.release_summary.v1’”§release¶idunn.built_release.v1¸2026-12-25T02:56:42.662ZÅÿ•¶idunn.built_release.v1”ÙU/srv/git/ledger@8023608b10a3a32196458be19c6196ccb47c1df4:deployment/idunn/recipe.tomlÚÍschema = "gamecult.idunn.target_declaration.v1"
target = "ledger"
[[artifacts]]
id = "program"
source_kind = "worktree-tree"
source = "ledger"
destination = "ledger"
executable = true
[[artifacts]]
id = "version"
source_kind = "worktree-tree"
source = "version"
destination = "version"
[service]
executable_artifact = "program"
arguments = [{ kind = "binding", name = "state_root" }]
transport = "http"
route_required = true
health.contract = "ledger.health.v1"
[state]
schema_generation = "ledger-v1"
[[state.slots]]
id = "journal"
relative_path = "journal"
kind = "external-file"
schema = "ledger.journal.v1"
writer = "process-bound-single-writer"
recovery = "preserve"
startup = "create-or-open-after-write-lease"
¿/etc/idunn/bindings/ledger.tomlÚPschema = "gamecult.idunn.operator_binding.v2"
target = "ledger"

[repository]
origin = "/srv/git/ledger"
minimum_revision = "8023608b10a3a32196458be19c6196ccb47c1df4"

[workload]
driver = "process"
state_group = "ledger"

[route]
driver = "l4"
stable_endpoint = "http://127.0.0.1:9580"
private_port_start = 9590
private_port_end = 9593
–Ù(8023608b10a3a32196458be19c6196ccb47c1df4Ù(e06c7b6fd8d0c408312994e194362f52a5c6d8e8Ù(53ef0530cceb7045731e74184f17ff90d26001dcÙ(8023608b10a3a32196458be19c6196ccb47c1df4ÀÙGsha256-7ee36838b236ae9c7492f5f6968d36bac51b8d2bbbce91a3a7db15f7a9443cfa—·idunn.sealed_release.v1¯ledger-cf2249f8¦ledgerÙGsha256-165162399cb3e791a6a50975f6a04d7d812abcc8bd8eecff8b94413a5aaae41eÙ(8023608b10a3a32196458be19c6196ccb47c1df4’“§program¦ledgerÙGsha256-22237a3baee310792b3c7717018eaf84f200040d7b4ad4fa44523aa1b0fcb15c“§version§versionÙGsha256-4355a46b19d348dc2f57c046f8ef63d4538ebb936000f3c9ee954a27460dd865”§release¸idunn.release_summary.v1¸2026-12-25T02:56:42.662ZÄD’¸idunn.release_summary.v1Ù(8023608b10a3a32196458be19c6196ccb47c1df4