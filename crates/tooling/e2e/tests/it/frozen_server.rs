//! A server that was paused does not blame its nodes.

mod long {
    use crate::volumes::{claim, pod, shell, start};
    use anyhow::{Context, Result, ensure};
    use e2e::{Mode, TestEnv, WAIT_TIMEOUT, until};
    use rustix::process::{Pid, Signal, kill_process};
    use std::time::{Duration, Instant};

    /// It exceeds the 40 s after which a silent node is not Ready.
    const FREEZE_TIME: Duration = Duration::from_secs(50);

    #[test]
    fn a_frozen_server_is_reported_as_paused_and_keeps_its_node_ready() -> Result<()> {
        let env = TestEnv::with_mode(Mode::ChildProcess, &[])?;
        let kubectl = env.cluster("frozen", crate::FAST_SCALE_DOWN)?;
        kubectl.apply(&claim("data", "16Mi").to_string())?;
        start(&kubectl, &pod("main", "data"))?;
        let machine = env.wait_for_machine()?.id();
        let renew_time =
            || kubectl.output(&["get", "leases", "-n", "kube-node-lease", "-o=jsonpath={.items[*].spec.renewTime}"]);

        let pid = Pid::from_raw(env.pid()?.try_into()?).context("the PID is zero")?;
        let is_paused = format!("process {} is paused", env.pid()?);
        kill_process(pid, Signal::STOP)?;
        let frozen_at = Instant::now();
        let status = env.run(&["admin", "status"]);
        let doctor = env.run(&["doctor"]);
        std::thread::sleep(FREEZE_TIME.saturating_sub(frozen_at.elapsed()));
        kill_process(pid, Signal::CONT)?;
        for result in [status, doctor] {
            let message = format!("{:#}", result.err().context("a command succeeded without the server")?);
            ensure!(message.contains(&is_paused) && message.contains("kill -CONT"), "{message}");
        }

        // The controller's timer for the node has expired during the freeze, so it runs before a further heartbeat.
        let first = renew_time()?;
        until("a heartbeat", WAIT_TIMEOUT, || Ok(renew_time()? != first))?;
        until("the node's tunnel", WAIT_TIMEOUT, || Ok(shell(&kubectl, "main", "echo hello").is_ok()))?;
        let events = kubectl.output(&["events", "--all-namespaces"])?;
        ensure!(!events.contains("NodeNotReady"), "{events}");
        assert_eq!(env.wait_for_machine()?.id(), machine);

        kubectl.run_ok(&["delete", "pod", "main"])?;
        env.wait_for_no_machines()?;
        env.teardown()
    }
}
