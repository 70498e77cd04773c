//! `idunn odin`: the HTTP server of Odin, the discovery service. It reads the daemon's registry of processes, probes
//! them and reports their readiness. It is unprivileged and stateless.
//!
//! `/catalogue` lists the readiness of all processes. `/report/TARGET/NONCE` probes one service afresh and signs the
//! result with the key that the daemon gave this process. The registry must come from that same daemon. `/hosts.json`
//! lists the fleet documents of the other hosts that Odin follows.

use super::{Prober, Registry, WorkerAccess, catalogue, read_instances, rendezvous, report};
use crate::fleet::follower::{Follower, HOSTS_VARIABLE};
use crate::fleet::hosts::Hosts;
use crate::store::CachedFile;
use crate::util::http::{self, Response, Result};
use idunn_runtime::{Issuer, StartupConfig};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Serves until the process is stopped.
pub(crate) fn run(registry_path: &Path) -> Result<()> {
    let startup_config = StartupConfig::from_environment()
        .map_err(|error| format!("{}; set Odin up with `idunn init --odin`", runtime::error_chain(&error)))?;
    let port: u16 = std::env::var("PORT").map_err(|_| "PORT is not set: run Odin as a `[program]`")?.parse()?;
    let open_registry = || CachedFile::new(cultcache::File::new(registry_path, cultcache::Options::default()));
    let file = open_registry();
    let read_registry = || -> Result<Registry<'_>> {
        let registry_records = file.read()?;
        let issuer = registry_records.get::<Issuer>(Issuer::KEY)?.map(|issuer| issuer.public_key);
        let daemon_key = issuer.filter(|key| startup_config.bundle.certificate.is_issued_by(key)).ok_or_else(|| {
            format!(
                "{} is missing or belongs to another daemon: check `IDUNN_ROOT` and `workload.read_only_paths`",
                registry_path.display()
            )
        })?;
        Ok(Registry {
            instances: read_instances(&registry_records),
            worker_access: WorkerAccess::Relayed(registry_path),
            daemon_key,
            hosts: Hosts::read(registry_path),
        })
    };
    read_registry()?;
    if let Some(address) = rendezvous::address(&startup_config.bundle.spec)? {
        let registry = open_registry();
        std::thread::Builder::new()
            .name("rendezvous".to_owned())
            .spawn(move || rendezvous::serve(address, registry))?;
    }
    let follower = Arc::new(Follower::new(&std::env::var(HOSTS_VARIABLE).unwrap_or_default())?);
    let polling_follower = follower.clone();
    std::thread::Builder::new().name("follower".to_owned()).spawn(move || polling_follower.run())?;
    let (caching_prober, fresh_prober) = (Prober::default(), Prober::new(Duration::ZERO));
    http::serve(
        &TcpListener::bind((Ipv4Addr::LOCALHOST, port))?,
        |_| None,
        |request| {
            let path = request.path.as_str();
            let as_json = path == "/catalogue.json";
            Ok(match path.split('/').collect::<Vec<_>>()[..] {
                ["", "healthz"] => read_registry().map(|_| Response::text("ok\n"))?,
                ["", "catalogue" | "catalogue.json"] => {
                    Response::ok(catalogue(&read_registry()?.check_readiness(&caching_prober, None), as_json), as_json)
                }
                ["", "hosts.json"] => Response::ok(follower.to_json()?, true),
                ["", "report", target, _nonce] => {
                    let statuses = read_registry()?.check_readiness(&fresh_prober, Some(&target.parse()?));
                    Response::text(report::sign(&statuses, path, &startup_config.instance_key))
                }
                _ => Response::not_found("use /catalogue, /catalogue.json, /hosts.json or /healthz\n"),
            })
        },
    );
    Ok(())
}
