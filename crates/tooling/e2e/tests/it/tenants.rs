//! Runs a heavy account beside a quiet one, in a server with 1 GiB of memory and default limits.
//!
//! The heavy account sends each *shape*: a set of requests that would reach, stall or exhaust other accounts if a guard
//! were missing. The quiet account's requests and controllers must proceed throughout, and after a restart with all of
//! the heavy account's objects in the store. A shape that needs a market, replicas or a network namespace is a test of
//! its own, with the same memory limit and quiet account.

mod client;
mod isolation;
mod market;
mod memory;
mod own_address;
mod quiet;
mod replica_logs;
mod search;
mod work;

use anyhow::{Context, Result};
use client::Api;
use e2e::{Artifacts, TestEnv};
use quiet::QuietAccount;
use std::time::Instant;

/// Two workers make a blocked one visible on any host. The limit applies to all private memory of the process.
const LAUNCHER: &[&str] = &["env", "TOKIO_WORKER_THREADS=2", "prlimit", "--data=1073741824"];
const FLAGS: &[&str] = &["--no-prepare", "--max-local-nodes", "0"];

/// The server and the API clients through which a shape sends its requests.
struct Scene<'a> {
    env: &'a TestEnv,
    operator: Api,
    /// The administrator of the heavy account's workspace.
    account: Api,
    /// The administrator of the heavy account's cluster.
    heavy: Api,
    /// The administrator of the quiet account's cluster.
    quiet: Api,
}

type Shape = (&'static str, fn(&Scene<'_>) -> Result<()>);

/// The shapes that fill a budget come last, so that the others are refused for their own reason.
const SHAPES: &[Shape] = &[
    ("forged CRD names", isolation::forged_crd_names),
    ("deep objects", isolation::deep_objects),
    ("nested JSON documents", isolation::nested_json_documents),
    ("a node without a claim", isolation::node_without_a_claim),
    ("Job indexes", work::job_indexes),
    ("large counts", work::large_counts),
    ("role aggregation", work::role_aggregation),
    ("costly validation", work::costly_validation),
    ("a doubling patch", work::doubling_patch),
    ("schema defaults", memory::schema_defaults),
    ("patterns", memory::patterns),
    ("dense bodies", memory::dense_bodies),
    ("unread responses", memory::unread_responses),
    ("cached objects", memory::cached_objects),
];

fn restart(env: &TestEnv) -> Result<()> {
    env.crash();
    env.start()
}

fn peak_memory(env: &TestEnv) -> Result<String> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", env.pid()?))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    Ok(peak.context("the server has exited")?.trim().to_owned())
}

mod long {
    use super::*;

    #[test]
    fn a_heavy_account_cannot_reach_stall_or_exhaust_a_quiet_one() -> Result<()> {
        let env = TestEnv::launched_by(Artifacts::from_environment()?, LAUNCHER, FLAGS)?;
        let operator = Api::operator(&env)?;
        let account = operator.create_workspace("heavy")?;
        let quiet = operator.create_workspace("quiet")?.create_cluster("main")?;
        let scene = Scene { env: &env, heavy: account.create_cluster("main")?, operator, account, quiet };

        let quiet = QuietAccount::start(&scene.quiet)?;
        for (name, shape) in SHAPES {
            let started = Instant::now();
            shape(&scene).with_context(|| format!("the shape {name:?}"))?;
            let slowest = quiet.check().with_context(|| format!("the quiet account, after the shape {name:?}"))?;
            let peak = peak_memory(&env)?;
            eprintln!("{name}: {:.1?}; slowest quiet request: {slowest:.1?}; peak memory: {peak}", started.elapsed());
        }

        let quiet = quiet.check_around(|| restart(&env))?;
        // The heavy account is at its limits, and can still delete what it has stored.
        memory::delete_cached_objects(&scene.heavy.reconnect()?)?;
        let operator = Api::operator(&env)?;
        operator.delete("/apis/tenancy.kcp.io/v1alpha1/workspaces/heavy")?;
        operator.wait_for_deletion("/apis/tenancy.kcp.io/v1alpha1/workspaces/heavy")?;
        quiet.check().context("the quiet account, after the deletion of the heavy one")?;
        eprintln!("after a restart: peak memory: {}", peak_memory(&env)?);
        drop((quiet, scene));
        env.teardown()
    }
}
