//! Suspension of a database on two nodes, under faults, and over many cycles.

use super::*;
use crate::database::GUESTBOOK_MANIFEST;
use crate::ingress::SITE_MANIFEST;
use crate::sleep::webhooks::{apply_injector, apply_webhook};
use crate::sleep::{CLUSTER, delete_cluster, start_cluster};
use crate::volumes::{SmallDisk, shell};
use anyhow::{Context, Result, ensure};
use e2e::ingress::{LISTEN_FLAG, Site};
use e2e::{Artifacts, DebianImage, IMAGE, Kubectl, Mode, Registry, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Read;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

const VISITS: &str = "/cgi-bin/visits";
const CREDENTIAL_LIFETIME: Duration = Duration::from_secs(30);

fn push(registry: &Registry, image: DebianImage) -> Result<String> {
    image.push(registry, &DebianImage::cache_dir()?)
}

/// Applies the guestbook without its front end.
fn apply_database(kubectl: &Kubectl, registry: &Registry) -> Result<()> {
    push(registry, DebianImage::POSTGRES)?;
    let objects: Vec<_> =
        GUESTBOOK_MANIFEST.split("\n---\n").filter(|object| !object.contains("{name: web}")).collect();
    kubectl.apply(&objects.join("\n---\n").replace("REGISTRY", registry.address()))
}

/// Waits for the database, and runs a statement.
fn query(kubectl: &Kubectl, statement: &str) -> Result<String> {
    let mut result = Ok(String::new());
    let run =
        |statement| kubectl.output(&["exec", "db-0", "--", "psql", "--host=/tmp", "-qAt", "--command", statement]);
    until("the database", 2 * WAIT_TIMEOUT, || {
        result = run("select 1");
        Ok(result.is_ok())
    })
    .with_context(|| format!("{result:?}"))?;
    Ok(run(statement)?.trim().to_owned())
}

fn volume_path(env: &TestEnv, kubectl: &Kubectl) -> Result<PathBuf> {
    let dir = env.directory().join("state/clusters").join(kubectl.logical_cluster()?).join("volumes");
    Ok(fs::read_dir(dir)?.next().context("the cluster has no volume")??.path())
}

/// Checks a copy of the volume of a suspended cluster, after replaying its journal.
fn check_file_system(env: &TestEnv, kubectl: &Kubectl) -> Result<()> {
    let copy = env.directory().join("checked.img");
    os_linux::sparse::copy(File::open(volume_path(env, kubectl)?)?, File::create(&copy)?)?;
    for arguments in [["-p", "-Ejournal_only"], ["-f", "-n"]] {
        let output = Command::new("/sbin/e2fsck").args(arguments).arg(&copy).output()?;
        ensure!(output.status.success(), "e2fsck {arguments:?}: {}", String::from_utf8_lossy(&output.stdout));
    }
    Ok(fs::remove_file(copy)?)
}

/// Waits for a state that may last only milliseconds.
fn catch(description: &str, is_reached: impl Fn() -> bool) -> Result<()> {
    let started = Instant::now();
    while !is_reached() {
        ensure!(started.elapsed() < WAIT_TIMEOUT, "timed out waiting for {description}");
        thread::sleep(Duration::from_micros(500));
    }
    Ok(())
}

#[test]
fn a_hundred_requests_resume_two_nodes_also_after_a_restart_and_expired_credentials() -> Result<()> {
    let registry = Registry::start_public()?;
    push(&registry, DebianImage::WEB)?;
    let lifetime = format!("--test-credential-lifetime={}s", CREDENTIAL_LIFETIME.as_secs());
    let flags = [LISTEN_FLAG, "--wake-timeout=5m", "--hibernate-after=1s", &lifetime, &registry.serve_flag()];
    let env = TestEnv::new(Artifacts::from_environment()?, &flags)?;
    let kubectl = env.cluster(CLUSTER, &["--sleep-mode=suspend"])?;
    let site = Site::of_cluster(&env.root_kubectl().get(&format!("cluster/{CLUSTER}"))?)?;
    let apply = |manifest: &str| kubectl.apply(&manifest.replace("REGISTRY", registry.address()));
    let ca_pem = apply_injector(&kubectl, &push(&registry, DebianImage::NGINX)?)?;
    apply_database(&kubectl, &registry)?;
    apply(include_str!("../../manifests/guestbook-ingress.yaml"))?;
    start_counter(&kubectl)?;
    kubectl.wait(&["deployment/injector"], "--for=condition=Available")?;
    apply_webhook(&kubectl, "Ignore", json!({"matchLabels": {"app": "web"}}), &ca_pem)?;
    query(&kubectl, "insert into visits select from generate_series(1, 1000)")?;
    apply(include_str!("../../manifests/guestbook-session.yaml"))?;
    kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
    let mut first = String::new();
    site.send(VISITS)?.read_to_string(&mut first)?;
    let session = first.split_once("injected: 1000 visits").and_then(|(_, rest)| rest.split_once(", request 1."));
    let session = format!("injected: 1000 visits{}, request ", session.with_context(|| first.clone())?.0);
    ensure!(env.machines()?.len() == 2, "the application does not run on two nodes");
    let (identities, mut count) = (pod_identities(&kubectl)?, read_counter(&kubectl)?);

    for (round, situation) in ["a sleep", "a restart", "the expiry of the credentials"].into_iter().enumerate() {
        suspend(&env)?;
        wait_for_description(&env, "Hibernated=True")?;
        if round == 1 {
            env.crash();
            env.start()?;
        } else if round == 2 {
            thread::sleep(CREDENTIAL_LIFETIME * 3 / 2);
        }
        let wakes = || anyhow::Ok(fs::read_to_string(env.directory().join("serve.log"))?.matches("Waking").count());
        let (wakes_before, woken_at) = (wakes()?, UNIX_EPOCH.elapsed()?.as_secs());
        thread::scope(|scope| {
            let clients = [(); 100].map(|()| scope.spawn(|| site.expect(VISITS, 200, &session)));
            clients.into_iter().try_for_each(|client| client.join().expect("the client does not panic"))
        })?;
        site.expect(VISITS, 200, &format!("{session}{}.", 1 + 101 * (round + 1)))?;
        assert_eq!((wakes()? - wakes_before, pod_identities(&kubectl)?), (1, identities.clone()), "after {situation}");
        let previous_count = std::mem::replace(&mut count, read_counter(&kubectl)?);
        ensure!(count > previous_count, "the counter did not continue after {situation}");
        if round == 2 {
            let token = shell(&kubectl, "counter", "cat /var/run/secrets/kubernetes.io/serviceaccount/token")?;
            let payload =
                data_encoding::BASE64URL_NOPAD.decode(token.split('.').nth(1).context("no JWT")?.as_bytes())?;
            let [issued_at, expiry] =
                ["iat", "exp"].map(|claim| serde_json::from_slice::<Value>(&payload).ok()?[claim].as_u64());
            ensure!(issued_at >= Some(woken_at), "the token was not renewed at the wake");
            assert_eq!(expiry, issued_at.map(|time| time + CREDENTIAL_LIFETIME.as_secs()));
        }
    }

    // With `Ignore`, a Pod would be admitted unchanged if the call did not wake the webhook.
    suspend(&env)?;
    wait_for_description(&env, "Hibernated=True")?;
    let create =
        ["run", "late", "--image", IMAGE, "--labels=app=web", "--env=A=original", "--dry-run=server", "-o=json"];
    ensure!(kubectl.output(&create)?.contains("injected"), "the Pod skipped the suspended webhook");
    suspend(&env)?;
    kubectl.port_forward("deployment/web", 80)?;
    delete_cluster(env)
}

#[test]
fn no_row_is_lost_when_the_server_or_the_vmm_is_killed_at_any_step() -> Result<()> {
    let registry = Registry::start_public()?;
    let (env, kubectl, site) = start_cluster(Mode::Vms, &registry.serve_flag())?;
    env.run(&["cluster", "update", CLUSTER, "--sleep-mode=suspend"])?;
    apply_database(&kubectl, &registry)?;
    kubectl.apply(SITE_MANIFEST)?;
    // Each step is the file whose appearance or removal begins it.
    let suspension_steps = [("saved", true), ("saved/memory", true), ("saved/manifest.json", true)];
    let resume_steps = [("monitor.sock", true), ("saved/manifest.json", false), ("saved", false)];
    let steps = suspension_steps.map(|step| (step, false)).into_iter().chain(resume_steps.map(|step| (step, true)));
    let mut rows = 0;
    for (((file, exists), is_resume), victim) in steps.flat_map(|step| [(step, "server"), (step, "VMM")]) {
        eprintln!("killing the {victim} when the existence of {file} is {exists}");
        query(&kubectl, "insert into visits select from generate_series(1, 100)")?;
        rows += 100;
        kubectl.wait(&["pods", "--all"], "--for=condition=Ready")?;
        let (machine, identities) = (env.wait_for_machine()?, pod_identities(&kubectl)?);
        let _request = if is_resume {
            suspend(&env)?;
            check_file_system(&env, &kubectl)?;
            Some(site.send("/")?)
        } else {
            until("the sleep", WAIT_TIMEOUT, || Ok(env.run(&["cluster", "sleep", CLUSTER, "--no-wait"]).is_ok()))?;
            None
        };
        catch(file, || machine.directory().join(file).exists() == exists)?;
        if victim == "server" {
            env.crash();
            env.start()?;
        } else {
            machine.kill_if_running()?;
        }
        site.wait_for("/", 200, "version 1")?;
        assert_eq!(query(&kubectl, "select count(*) from visits")?, rows.to_string());
        ensure!(victim == "VMM" || pod_identities(&kubectl)? == identities, "a crash of the server restarted a Pod");
    }

    kubectl.wait(&["pods", "--all"], "--for=condition=Ready")?;
    let (machine, identities) = (env.wait_for_machine()?, pod_identities(&kubectl)?);
    for (file, _) in suspension_steps {
        until("the sleep", WAIT_TIMEOUT, || Ok(env.run(&["cluster", "sleep", CLUSTER, "--no-wait"]).is_ok()))?;
        catch(file, || machine.directory().join(file).exists())?;
        site.expect("/", 200, "version 1").with_context(|| format!("a request at the creation of {file}"))?;
    }
    assert_eq!(pod_identities(&kubectl)?, identities);

    suspend(&env)?;
    File::options().write(true).open(machine.directory().join("saved/devices"))?.set_len(1000)?;
    site.expect("/", 200, "version 1")?;
    assert_eq!(query(&kubectl, "select count(*) from visits")?, rows.to_string());
    suspend(&env)?;
    check_file_system(&env, &kubectl)?;
    delete_cluster(env)
}

#[test]
fn a_full_disk_keeps_the_database_awake() -> Result<()> {
    if !crate::confinement::is_root() {
        test_support::skip!("needs root, because it mounts a small file system");
    }
    let registry = Registry::start_public()?;
    // Declared first, so that the environment stops its VMs before the disk is unmounted.
    let disk;
    let env = TestEnv::without_server(Artifacts::from_environment()?, &[&registry.serve_flag()])?;
    disk = SmallDisk::mount(&env, 3072)?;
    env.start()?;
    let kubectl = env.cluster(CLUSTER, &["--sleep-mode=suspend"])?;
    apply_database(&kubectl, &registry)?;
    query(&kubectl, "insert into visits select from generate_series(1, 1000)")?;
    kubectl.wait(&["pod/db-0"], "--for=condition=Ready")?;
    let (identities, filler) = (pod_identities(&kubectl)?, disk.0.join("filler"));
    disk.wait_for_reserve(true)?;

    // The space runs out before the save, and then during it.
    for free_mib in [20, 160] {
        disk.fill(free_mib)?;
        let error = suspend(&env).err().context("the node was saved on a full disk")?;
        ensure!(format!("{error:#}").contains("the host's disk is full"), "{error:#}");
        assert_eq!(query(&kubectl, "select count(*) from visits")?, "1000");
        ensure!(!env.wait_for_machine()?.directory().join("saved").exists(), "a partial state remains");
        fs::remove_file(&filler)?;
    }

    // A disk that fills up during the sleep only delays the wake.
    suspend(&env)?;
    check_file_system(&env, &kubectl)?;
    disk.fill(0)?;
    let client = kubectl.stream(&["exec", "db-0", "--", "true"])?;
    thread::sleep(Duration::from_secs(5));
    fs::remove_file(&filler)?;
    drop(client);
    assert_eq!(query(&kubectl, "select count(*) from visits")?, "1000");
    assert_eq!(pod_identities(&kubectl)?, identities);
    delete_cluster(env)
}

#[test]
fn copies_hold_the_volume_and_a_changed_volume_or_a_deleted_node_starts_cold() -> Result<()> {
    let (env, kubectl, site) = start_cluster(Mode::Vms, "--hibernate-after=1s")?;
    enable_suspension(&env)?;
    start_counter(&kubectl)?;
    kubectl.apply(SITE_MANIFEST)?;
    site.wait_for("/", 200, "version 1")?;
    shell(&kubectl, "counter", "echo unsynced > /data/file")?;
    let identities = pod_identities(&kubectl)?;
    let check_copy = |copy: &Kubectl| {
        copy.run_ok(&["delete", "pod/counter", "--ignore-not-found", "--force"])?;
        start_counter(copy)?;
        assert_eq!(shell(copy, "counter", "cat /data/file")?, "unsynced");
        anyhow::Ok(())
    };

    suspend(&env)?;
    let [archive, backup] = ["archive", "backup"].map(|name| env.directory().join(name).display().to_string());
    env.run(&["cluster", "export", CLUSTER, &archive])?;
    env.run(&["admin", "backup", &backup])?;
    for command in [["cluster", "fork", CLUSTER, "copy"], ["cluster", "import", &archive, "copy"]] {
        env.run(&command)?;
        check_copy(&env.kubectl("copy")?)?;
        env.run(&["cluster", "delete", "copy"])?;
    }
    ensure!(env.helper_processes()?.is_empty(), "a copy woke its source");
    // A copy holds this lock. The request must outwait it.
    let volume = File::open(volume_path(&env, &kubectl)?)?;
    volume.lock_shared()?;
    thread::scope(|scope| {
        let request = scope.spawn(|| site.expect("/", 200, "version 1"));
        thread::sleep(Duration::from_secs(8));
        drop(volume);
        request.join().expect("the client does not panic")
    })?;
    assert_eq!(pod_identities(&kubectl)?, identities);

    let key_flag = format!("--encryption-key-file={}", env.directory().join("state/encryption.key").display());
    let restored = TestEnv::without_server(Artifacts::from_environment()?, &[&key_flag])?;
    restored.run(&["admin", "restore", "--replace", &backup, &key_flag])?;
    restored.start()?;
    restored.run(&["cluster", "wake", CLUSTER])?;
    let restored_kubectl = restored.kubectl(CLUSTER)?;
    wait_for_event(&restored_kubectl, "as after a restore")?;
    check_copy(&restored_kubectl)?;
    delete_cluster(restored)?;

    suspend(&env)?;
    File::open(volume_path(&env, &kubectl)?)?.set_modified(UNIX_EPOCH)?;
    site.expect("/", 200, "version 1")?;
    wait_for_event(&kubectl, "a volume was changed")?;

    suspend(&env)?;
    let old_machine = env.wait_for_machine()?;
    kubectl.run_ok(&["delete", "nodes", "--all"])?;
    site.expect("/", 200, "version 1")?;
    until("the removal of the saved node", WAIT_TIMEOUT, || Ok(!old_machine.directory().exists()))?;

    suspend(&env)?;
    env.run(&["cluster", "stop", CLUSTER])?;
    env.wait_for_no_machines()?;
    env.run(&["cluster", "start", CLUSTER])?;
    site.wait_for("/", 200, "version 1")?;
    delete_cluster(env)
}

/// The resources that a cycle could leak.
#[derive(Debug)]
struct Footprint {
    files: Vec<String>,
    processes: usize,
    descriptors: usize,
    resident_mib: u64,
    saved_mib: u64,
}

impl Footprint {
    fn of_suspended(env: &TestEnv) -> Result<Self> {
        let (machine, process) = (env.wait_for_machine()?, PathBuf::from(format!("/proc/{}", env.pid()?)));
        let directories = ["machines", "networks", "clusters"].map(|name| env.directory().join("state").join(name));
        // The server first writes the access log after a minute, which may be in any cycle.
        let listing = Command::new("find").args(directories).args(["-not", "-name", "requests.json"]).output()?;
        let files = String::from_utf8(listing.stdout)?.lines().map(str::to_owned).collect();
        let children =
            fs::read_dir(process.join("task"))?.flatten().map(|task| fs::read_to_string(task.path().join("children")));
        let status = fs::read_to_string(process.join("status"))?;
        let resident_kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
        Ok(Self {
            files,
            processes: children.flatten().map(|pids| pids.split_whitespace().count()).sum(),
            descriptors: fs::read_dir(process.join("fd"))?.count(),
            resident_mib: resident_kib.context("no RssAnon")?.parse::<u64>()? >> 10,
            saved_mib: os_linux::tree::size(&machine.directory().join("saved"))? >> 20,
        })
    }
}

#[test]
fn fifty_cycles_leave_no_file_process_or_memory_behind() -> Result<()> {
    let (env, kubectl, site) = start_cluster(Mode::Vms, "--hibernate-after=0")?;
    enable_suspension(&env)?;
    start_counter(&kubectl)?;
    kubectl.apply(SITE_MANIFEST)?;
    site.wait_for("/", 200, "version 1")?;
    let (identities, mut footprints) = (pod_identities(&kubectl)?, Vec::new());
    for _ in 0..50 {
        suspend(&env)?;
        footprints.push(Footprint::of_suspended(&env)?);
        site.expect("/", 200, "version 1")?;
    }
    // The first cycles fill the server's caches.
    let (early, last) = (&footprints[4], &footprints[49]);
    eprintln!("after 5 cycles: {early:?}\nafter 50 cycles: {last:?}");
    assert_eq!((last.files.len(), last.processes), (early.files.len(), 0));
    ensure!(last.descriptors <= early.descriptors + 4, "the server leaks descriptors");
    ensure!(last.resident_mib <= early.resident_mib + 16 && last.saved_mib <= early.saved_mib + 16, "memory leaks");
    assert_eq!(pod_identities(&kubectl)?, identities);
    delete_cluster(env)
}
