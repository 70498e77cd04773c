//! The growth of volumes, and their sizes and use in the status of a `Cluster`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// With the value `"true"`, the server raises the claim's request before its volume is full.
pub const GROW_ANNOTATION: &str = "socialweb.computer/grow";

/// The volume of a bound PersistentVolumeClaim.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeStatus {
    /// The namespace of the claim.
    pub namespace: String,
    /// The name of the claim.
    pub claim: String,
    /// The name of the PersistentVolume.
    pub volume: String,
    /// The size of the volume.
    pub capacity_bytes: i64,
    /// The size of its files, as a node has last reported it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used_bytes: Option<i64>,
    /// The used share of its space or of its inodes, whichever is greater.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used_percent: Option<i32>,
    /// Whether the server expands it before it is full.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub grows: bool,
    /// Present while it is nearly full and does not grow: the cause, and the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full: Option<String>,
}

impl VolumeStatus {
    /// Describes the size and the use, as in `300 MiB of 1.0 GiB used (31%), grows`.
    pub fn describe_use(&self) -> String {
        let mut text = describe_bytes(self.capacity_bytes);
        if let (Some(bytes), Some(percent)) = (self.used_bytes, self.used_percent) {
            text = format!("{} of {text} used ({percent}%)", describe_bytes(bytes));
        }
        match &self.full {
            Some(cause) => format!("{text}, full: {cause}"),
            None if self.grows => format!("{text}, grows"),
            None => text,
        }
    }
}

fn describe_bytes(bytes: i64) -> String {
    if bytes >= 1 << 30 {
        format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30))
    } else if bytes >= 1 << 20 {
        format!("{} MiB", bytes >> 20)
    } else {
        format!("{} KiB", bytes >> 10)
    }
}
