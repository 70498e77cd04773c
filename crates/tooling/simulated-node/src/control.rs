//! Serves the provider's requests on the directory's socket, as QEMU's monitor does for a VM.

use crate::machine::Guest;
use crate::power::State;
use crate::simulator::Machines;
use compute_api::MachineId;
use durable_files::remove_if_exists;
use serde_json::{Value, json};
use server_base::simulated_nodes::protocol::{Failure, Operation, Request};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

const MAX_REQUEST_BYTES: u64 = 1 << 20;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(crate) async fn serve(listener: UnixListener, machines: Arc<Machines>) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let machines = machines.clone();
        runtime::spawn(async move {
            if let Err(error) = serve_connection(stream, &machines).await {
                tracing::debug!(%error, "cannot serve a request of the provider");
            }
        });
    }
}

async fn serve_connection(mut stream: UnixStream, machines: &Machines) -> io::Result<()> {
    let mut request = Vec::new();
    (&mut stream).take(MAX_REQUEST_BYTES).read_to_end(&mut request).await?;
    let Request { machine, operation } = serde_json::from_slice(&request)?;
    let response = execute(machines, &machine, operation);
    stream.write_all(&serde_json::to_vec(&response)?).await
}

fn execute(machines: &Machines, id: &MachineId, operation: Operation) -> Result<Value, Failure> {
    machines.reconcile(id)?;
    let by_id = machines.by_id.lock();
    let Some(machine) = by_id.get(id).filter(|machine| machine.end_reason().is_none()) else {
        return Err(Failure::NotRunning);
    };
    let Guest { disks, power, .. } = &*machine.guest;
    let suspension_file = machines.directory.suspension_file(id);
    match operation {
        Operation::Reconcile => {}
        Operation::Attach { .. } if power.state() == State::Suspended => {
            return Err(Failure::Failed("the machine is suspended".into()));
        }
        Operation::Attach { file, is_writable } => return Ok(json!(disks.attach(&file, is_writable)?)),
        Operation::Detach { file } => disks.detach(&file),
        Operation::TrackWrites { .. } if power.state() == State::Suspended => {}
        Operation::TrackWrites { files } => disks.track_writes(&files),
        Operation::TakeWrites { files } => return Ok(json!(disks.take_writes(&files)?)),
        Operation::TakeChanges { disks: requests, max_bytes } => {
            return Ok(json!(disks.take_changes(&requests, max_bytes)?));
        }
        Operation::Suspend => suspend(&machine.guest, &suspension_file)?,
        Operation::CheckResume => disks.check_unchanged()?,
        Operation::Resume if power.state() == State::Suspended => {
            disks.resume()?;
            power.change(State::Suspended, State::Running);
            remove_if_exists(&suspension_file)?;
        }
        Operation::Resume => {}
    }
    Ok(Value::Null)
}

fn suspend(guest: &Guest, suspension_file: &Path) -> Result<(), Failure> {
    if guest.power.state() == State::Suspended {
        return Ok(());
    }
    if !guest.power.change(State::Frozen, State::Suspended) {
        return Err(Failure::Failed("the node has not frozen its Pods".into()));
    }
    if let Err(error) = guest.disks.suspend().and_then(|()| fs::write(suspension_file, "")) {
        guest.disks.resume()?;
        guest.power.change(State::Suspended, State::Frozen);
        return Err(error.into());
    }
    Ok(())
}
