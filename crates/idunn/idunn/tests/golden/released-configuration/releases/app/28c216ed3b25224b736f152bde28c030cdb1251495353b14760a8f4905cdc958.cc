ì≤cultcache.store.v1íó∂idunn.built_release.v1≥idunn.built_releaseπidunn.built_release.v1.v1∂idunn.built_release.v1Ÿ@{"schema":"idunn.built_release.v1","type":"idunn.built_release"}ë∂idunn.built_release.v1êó∏idunn.release_summary.v1µidunn.release_summaryªidunn.release_summary.v1.v1∏idunn.release_summary.v1ŸD{"schema":"idunn.release_summary.v1","type":"idunn.release_summary"}ë∏idunn.release_summary.v1êíîßrelease∂idunn.built_release.v1∏2027-01-09T01:26:49.035Z≈	…ï∂idunn.built_release.v1îŸ_/tmp/released-host/origin@eb0be142feb5530b7bc74b9177c4e3c02c086f22:deployment/idunn/recipe.toml⁄"schema = "gamecult.idunn.target_declaration.v1"
target = "app"

[program]
command = ["python3", "${APP_DIRECTORY}/app.py"]
health = { http = "/", host = "app.test", server_error_percent = 10 }

[[artifacts]]
id = "app"
source_kind = "worktree-tree"
source = "."
destination = "app"
executable_members = ["app.py"]

[state]
schema_generation = "v1"

[[state.slots]]
id = "state"
relative_path = "."
kind = "external-directory"
schema = "v1"
writer = "process-bound-single-writer"
recovery = "preserve"
startup = "create-or-open-after-write-lease"
Ÿ./tmp/released-host/etc/idunn/bindings/app.toml⁄schema = "gamecult.idunn.operator_binding.v2"
target = "app"
repository.origin = "/tmp/released-host/origin"
repository.minimum_revision = "eb0be142feb5530b7bc74b9177c4e3c02c086f22"
workload.driver = "process"
workload.state_group = "nogroup"
workload.enforce_lease = true
backup.before_deployment = true
route.stable_endpoint = "http://127.0.0.1:33665"
route.private_port_start = 33666
route.private_port_end = 33668
workload.release_root = "/tmp/released-host/srv/app/releases"
workload.state_root = "/tmp/released-host/srv/app/state"
workload.runtime_root = "/tmp/released-host/srv/app/runtime"
workload.secret_files.GAMECULT_RUNTIME_PRESENCE_IDENTITY = "/tmp/released-host/srv/app/presence.cc"
runtime_identity.trust_anchor_store = "/tmp/released-host/srv/app/anchor.cc"
brakes.deployment_store = "/tmp/released-host/srv/app/deployment-brake.cc"
brakes.lifecycle_store = "/tmp/released-host/srv/app/lifecycle-brake.cc"
repository.checkout = "/tmp/released-host/checkout"
workload.hardening = "strict"
route.private_host = "127.0.0.1"
backup.retain_backups = 3
deploy.users = ["nobody"]
deadlines = { fencing_seconds = 50, leasing_seconds = 70, awaiting_ready_seconds = 90, routing = 110, committing_seconds = 130 }
workload.environment_file = "/tmp/released-host/etc/idunn/environment/app.env"
ñŸ(eb0be142feb5530b7bc74b9177c4e3c02c086f22Ÿ(87ec2f674a13bd70270f545d848601b3bb2af5a3Ÿ(5ec72f364f5e541773fe7eb738913b19f58f0129Ÿ(eb0be142feb5530b7bc74b9177c4e3c02c086f22¿êŸGsha256-28c216ed3b25224b736f152bde28c030cdb1251495353b14760a8f4905cdc958ó∑idunn.sealed_release.v1¨app-bde5bca7£appŸGsha256-1ab544ea38bb7384e4481c326cb1ecbd5a1f719af8051937fa5e1925bbdc7f57Ÿ(eb0be142feb5530b7bc74b9177c4e3c02c086f22êëì£app£appŸGsha256-9408b6edb788b89c966c6b944a00228a7a54365c4dd37ce422917b8b9448066fîßrelease∏idunn.release_summary.v1∏2027-01-09T01:26:49.035ZƒDí∏idunn.release_summary.v1Ÿ(eb0be142feb5530b7bc74b9177c4e3c02c086f22