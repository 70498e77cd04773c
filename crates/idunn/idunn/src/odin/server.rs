//! `idunn odin`: the HTTP server of Odin, the discovery service. It reads the daemon's list of expected processes (the
//! projection), probes them and reports their readiness. It is unprivileged and stateless, and runs under the
//! supervisor.
//!
//! `/catalogue` lists the readiness of all processes. `/report/TARGET/NONCE` probes one service afresh and signs the
//! result. `Handover` holds the identity and keys that the daemon gave this process; it is used to sign reports and to
//! check that the projection comes from the same daemon.

use super::{Prober, Topology, WorkerAccess, catalogue, read_incarnations, report};
use crate::store::CachedFile;
use crate::util::http::{self, Response, Result};
use idunn_runtime::{Handover, Issuer};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::Duration;

/// Serves until the process is stopped.
pub(crate) fn run(projection_path: &Path) -> Result<()> {
    let handover = Handover::from_environment()
        .map_err(|error| format!("{}; set Odin up with `idunn init --odin`", runtime::error_chain(&error)))?;
    let port: u16 = std::env::var("PORT").map_err(|_| "PORT is not set: run Odin as a `[program]`")?.parse()?;
    let file = CachedFile::new(cultcache::File::new(projection_path, cultcache::Options::default()));
    let read_topology = || -> Result<Topology<'_>> {
        let projection_records = file.read()?;
        let issuer = projection_records.get::<Issuer>(Issuer::KEY)?.map(|issuer| issuer.public_key);
        let daemon_key = issuer.filter(|key| handover.bundle.activation.is_issued_by(key)).ok_or_else(|| {
            format!(
                "{} is missing or belongs to another daemon: check `IDUNN_ROOT` and `workload.read_only_paths`",
                projection_path.display()
            )
        })?;
        Ok(Topology {
            incarnations: read_incarnations(&projection_records),
            worker_access: WorkerAccess::Relayed(projection_path),
            daemon_key,
        })
    };
    read_topology()?;
    let (caching_prober, fresh_prober) = (Prober::default(), Prober::new(Duration::ZERO));
    http::serve(&TcpListener::bind((Ipv4Addr::LOCALHOST, port))?, |path| {
        let as_json = path == "/catalogue.json";
        Ok(match path.split('/').collect::<Vec<_>>()[..] {
            ["", "healthz"] => read_topology().map(|_| Response::ok("ok\n", false))?,
            ["", "catalogue" | "catalogue.json"] => {
                Response::ok(catalogue(&read_topology()?.correlate(&caching_prober, None), as_json), as_json)
            }
            ["", "report", target, _nonce] => {
                let correlations = read_topology()?.correlate(&fresh_prober, Some(&target.parse()?));
                Response::ok(report::sign(&correlations, path, &handover.activation_key), false)
            }
            _ => Response::not_found("use /catalogue, /catalogue.json or /healthz\n"),
        })
    });
    Ok(())
}
