//! Tests that a VM survives when the control plane is killed, and that the next provider takes it over (adopts it).
//!
//! The provider finds QEMU through the PID in the VM's `record.json`, or by process name if no PID was saved. The VM is
//! restored from a snapshot, and its guest prints a ready message on the console.

use crate::host;
use compute_api::{MachineState, NodeProvider};
use microvm::HostProvider;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use test_support::ProcessGuard;

const CHILD_STATE_DIR_ENV: &str = "MICROVM_TEST_HOLDER_STATE_DIR";
const STARTED_MARKER: &str = "holder: started";

mod long {
    use super::*;

    /// The test re-executes itself as the provider process to kill.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_machine_survives_kill_9_of_its_provider() {
        let machine = host::id("survivor");
        if let Some(state_dir) = std::env::var_os(CHILD_STATE_DIR_ENV) {
            let provider = HostProvider::open(host::emulated_options(Path::new(&state_dir))).await.unwrap();
            provider.provision(&host::request(&machine, "ready"), &Default::default()).await.unwrap();
            println!("{STARTED_MARKER}");
            std::future::pending::<()>().await;
        }
        let dir = host::StateDir::new();
        let state_dir = dir.path().join("state");
        let thread = std::thread::current();
        let test_name = thread.name().unwrap();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args([test_name, "--exact", "--nocapture"])
            .env(CHILD_STATE_DIR_ENV, &state_dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        let mut provider_process = ProcessGuard::spawn(&mut command);
        let output = BufReader::new(provider_process.child().stdout.take().unwrap());
        let started = output.lines().map_while(Result::ok).any(|line| line.contains(STARTED_MARKER));
        assert!(started, "the child should have started a machine");
        provider_process.kill();

        let pids = host::vmm_pids(&state_dir);
        assert_eq!(pids.len(), 1, "the machine should still be running");
        let provider = HostProvider::open(host::emulated_options(&state_dir)).await.unwrap();
        assert_eq!(provider.list().await.unwrap(), std::slice::from_ref(&machine));
        host::wait_until_running(&provider, &machine).await;
        assert_eq!(host::vmm_pids(&state_dir), pids, "the process should be unchanged");
        let admission = || provider.capacity_obstacle(u32::MAX).unwrap();
        assert!(!admission().contains("may take 0 MiB"), "the unused memory should be reserved: {}", admission());
        let timings = provider.timings(&machine).unwrap();
        assert!(timings.started_ms.unwrap() >= timings.requested_ms);
        assert!(timings.ready_ms.unwrap() >= timings.started_ms.unwrap());

        drop(provider);
        let options = microvm::HostOptions { memory_overcommit: 100.0, ..host::emulated_options(&state_dir) };
        let provider = HostProvider::open(options).await.unwrap();
        assert_eq!(provider.observe(&machine).await, MachineState::Running);
        let obstacle = provider.capacity_obstacle(u32::MAX).unwrap();
        assert!(obstacle.contains("may take 0 MiB"), "{obstacle}");
        assert_eq!(provider.timings(&machine), Some(timings), "timings should be persisted");

        // Simulate a crash between starting QEMU and recording its PID.
        drop(provider);
        let record_path = state_dir.join("machines/survivor/record.json");
        let mut json: serde_json::Value = serde_json::from_slice(&std::fs::read(&record_path).unwrap()).unwrap();
        json["process"] = serde_json::Value::Null;
        std::fs::write(&record_path, json.to_string()).unwrap();
        let provider = HostProvider::open(host::emulated_options(&state_dir)).await.unwrap();
        assert_eq!(provider.observe(&machine).await, MachineState::Running, "QEMU should be found by its name");

        // The same crash with an empty console: the restore may never have completed, so the machine is lost.
        drop(provider);
        std::fs::write(&record_path, json.to_string()).unwrap();
        std::fs::write(state_dir.join("machines/survivor/console.log"), "").unwrap();
        let provider = HostProvider::open(host::emulated_options(&state_dir)).await.unwrap();
        let reason = "the machine's start was interrupted".to_owned();
        assert_eq!(provider.observe(&machine).await, MachineState::Lost { reason });

        // A corrupt record makes the state unknown. Releasing the machine still stops its process.
        drop(provider);
        std::fs::write(&record_path, "{").unwrap();
        let provider = HostProvider::open(host::emulated_options(&state_dir)).await.unwrap();
        assert!(matches!(provider.observe(&machine).await, MachineState::Unknown { .. }));
        provider.release(&machine).await.unwrap();
        assert!(host::vmm_pids(&state_dir).is_empty(), "QEMU should have exited");
    }
}
