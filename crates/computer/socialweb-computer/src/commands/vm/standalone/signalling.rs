//! Passes WebRTC offers to the process that runs a slot's requester, and their answers back.
//!
//! A command writes `signals/NAME.offer`, waits for `NAME.answer`, and deletes both.

use super::slot::Slot;
use crate::paths::private_directory;
use anyhow::Result;
use durable_files::{AtomicFile, Durability};
use rental::Rentals;
use serde::Serialize;
use serde::de::DeserializeOwned;
use socialweb::commands::vm::webrtc::{SIGNALLING_TIMEOUT, TunnelOffer};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use tokio::task::JoinSet;

const DIRECTORY: &str = "signals";
const OFFER: &str = "offer";
const ANSWER: &str = "answer";

/// An offer that awaits its answer. Dropping it deletes the files.
pub(super) struct PendingOffer(PathBuf);

impl PendingOffer {
    pub(super) fn write(slot: &Slot, offer: &TunnelOffer) -> Result<Self> {
        let directory = slot.directory().join(DIRECTORY);
        private_directory(&directory)?;
        let name = data_encoding::HEXLOWER.encode(&atproto::random_bytes::<8>());
        let path = directory.join(name).with_extension(OFFER);
        write(&path, offer)?;
        Ok(Self(path))
    }

    pub(super) fn answer(&self) -> Option<rental::Result<String>> {
        read(&self.0.with_extension(ANSWER))
    }
}

impl Drop for PendingOffer {
    fn drop(&mut self) {
        for extension in [OFFER, ANSWER] {
            let _ = fs::remove_file(self.0.with_extension(extension));
        }
    }
}

/// The offers that this process has sent to the VM.
#[derive(Default)]
pub(super) struct Answerer {
    seen: BTreeSet<PathBuf>,
    tasks: JoinSet<()>,
}

impl Answerer {
    /// Starts to answer the slot's new offers, and deletes the files that killed commands have left.
    pub(super) fn poll(&mut self, slot: &Slot, rentals: &Rentals) {
        while self.tasks.try_join_next().is_some() {}
        self.seen.retain(|path| path.exists());
        for entry in fs::read_dir(slot.directory().join(DIRECTORY)).into_iter().flatten().flatten() {
            let path = entry.path();
            let age = entry.metadata().and_then(|metadata| metadata.modified()).map(|time| time.elapsed());
            if matches!(age, Ok(Ok(age)) if age > SIGNALLING_TIMEOUT) {
                let _ = fs::remove_file(path);
            } else if path.extension().is_some_and(|extension| extension == OFFER)
                && self.seen.insert(path.clone())
                && let Some(TunnelOffer { id, tag, sdp, stun_server }) = read(&path)
            {
                let rentals = rentals.clone();
                self.tasks.spawn(async move {
                    let answer = rentals.connect_tunnel(&id, &tag, sdp, stun_server).await;
                    if let Err(error) = write(&path.with_extension(ANSWER), &answer) {
                        tracing::warn!(%error, "cannot store a tunnel's answer");
                    }
                });
            }
        }
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

fn write(path: &Path, value: &impl Serialize) -> Result<()> {
    Ok(AtomicFile::new(path).durability(Durability::None).write(serde_json::to_vec(value)?)?)
}
