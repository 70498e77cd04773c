ì≤cultcache.store.v1íó∂idunn.built_release.v1≥idunn.built_releaseπidunn.built_release.v1.v1∂idunn.built_release.v1Ÿ@{"schema":"idunn.built_release.v1","type":"idunn.built_release"}ë∂idunn.built_release.v1êó∏idunn.release_summary.v1µidunn.release_summaryªidunn.release_summary.v1.v1∏idunn.release_summary.v1ŸD{"schema":"idunn.release_summary.v1","type":"idunn.release_summary"}ë∏idunn.release_summary.v1êíîßrelease∂idunn.built_release.v1∏2026-12-31T23:28:52.410Z≈Ûï∂idunn.built_release.v1îŸ_/tmp/released-host/origin@a96b0b51df2caa99c0330b05abf6f81f6403ffbc:deployment/idunn/recipe.toml⁄schema = "gamecult.idunn.target_declaration.v1"
target = "app"
[program]
command = ["python3", "${APP_DIRECTORY}/app.py"]
environment = { PYTHONPATH = "${APP_DIRECTORY}:${APP_DIRECTORY}/vendor", PYTHONUNBUFFERED = "1", PYTHONPYCACHEPREFIX = "/tmp/pyc" }
state = "v1"
Ÿ./tmp/released-host/etc/idunn/bindings/app.toml⁄Sschema = "gamecult.idunn.operator_binding.v2"
target = "app"
repository.origin = "/tmp/released-host/origin"
repository.minimum_revision = "f023e0df788ab94b7dc3a0bcf2793660f562ce65"
workload.driver = "process"
workload.state_group = "nogroup"
workload.enforce_lease = true
backup.before_deployment = true
route.driver = "nginx-http"
route.config_path = "/tmp/released-host/etc/nginx/idunn-routes/http/app.conf"
route.stable_endpoint = "http://127.0.0.1:9470"
route.private_port_start = 9471
route.private_port_end = 9473
workload.release_root = "/tmp/released-host/srv/app/releases"
workload.state_root = "/tmp/released-host/srv/app/state"
workload.runtime_root = "/tmp/released-host/srv/app/runtime"
workload.secret_files.GAMECULT_RUNTIME_PRESENCE_IDENTITY = "/tmp/released-host/srv/app/presence.cc"
runtime_identity.trust_anchor_store = "/tmp/released-host/srv/app/anchor.cc"
brakes.deployment_store = "/tmp/released-host/srv/app/deployment-brake.cc"
brakes.lifecycle_store = "/tmp/released-host/srv/app/lifecycle-brake.cc"
route.public_url = 'http://app.test:9474'
route.public_addresses = ['127.0.0.1']
ñŸ(a96b0b51df2caa99c0330b05abf6f81f6403ffbcŸ(8738039d940348091f43cf1a3fd684087658240eŸ(a8e5a9cb356dad9b6fb17cf3f95ac830d36a677cŸ(a96b0b51df2caa99c0330b05abf6f81f6403ffbc¿êŸGsha256-00d8402fdec034b85ebdc0a3710eec25778dbd9795fc01acc49979aa6edc2003ó∑idunn.sealed_release.v1¨app-7f219427£appŸGsha256-49d27fee2da659da057016f3be5c3b83763b13adf58c29f4e38a7058970f4fbcŸ(a96b0b51df2caa99c0330b05abf6f81f6403ffbcêëì£app£appŸGsha256-44f69335dc6d2c6f01458cbb0b912930b6c1ebc15a4c0d26db3ae80a0b043a46îßrelease∏idunn.release_summary.v1∏2026-12-31T23:28:52.410ZƒDí∏idunn.release_summary.v1Ÿ(a96b0b51df2caa99c0330b05abf6f81f6403ffbc