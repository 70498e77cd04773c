//! The protocol of the tunnel through which the API server reaches a node, in place of the kubelet API. The node agent
//! connects to the API server and requests an HTTP upgrade. The roles are then reversed: the API server is the HTTP/2
//! client on that connection, and the agent is the server.
//!
//! | Request | Response |
//! | --- | --- |
//! | `GET /logs/<ns>/<pod>/<uid>/<container>?` [`LogOptions`] | the log, `text/plain`, streamed while following |
//! | `POST /exec/<ns>/<pod>/<uid>/<container>?` [`ExecOptions`] | [`frame`](crate::frame)s both ways |
//! | `POST /attach/<ns>/<pod>/<uid>/<container>?` [`ExecOptions`] | frames both ways |
//! | `POST /portforward/<ns>/<pod>/<uid>?port=N` | raw bytes both ways |
//! | `CONNECT <address>:<port>` | a TCP connection from the node, to a Pod or to the node itself. See [`FRAMES_HEADER`] |
//! | `GET /start-digests/<ns>/<pod>/<uid>` | the [`Digests`](crate::start_values::Digests) of the Pod |
//! | `POST /flush` | `ok`, after the cached data of all persistent volumes is on their disks |
//! | `POST /check-sizes` | `ok`. The agent soon asks for the sizes of its volumes, which it otherwise does once a minute |
//! | `POST /freeze` | [`Frozen`](crate::suspension::Frozen), once the node is ready to be [suspended](crate::suspension) |
//! | `POST /thaw` | `ok`, once the containers run again |
//! | `POST /handover` | `ok`. The agent opens another tunnel, and serves this one until the server closes it. See [`HANDOVER_HEADER`] |
//! | `GET /stats` | a [`Summary`](crate::stats::Summary) of CPU and memory usage |
//! | `GET /healthz` | `ok` |
//! | `GET /kubelet/...` | the endpoints of `nodes/proxy`: `healthz`, the kubelet's metrics and stats, and `usage`, which equals `/stats` |
//!
//! `<uid>` guards against a Pod recreated under the same name. A failure before streaming starts is
//! an HTTP error whose body is a Kubernetes `Status`.

use serde::{Deserialize, Serialize};

/// Upgrade token of the tunnel.
pub const PROTOCOL: &str = "socialweb-node-tunnel/1";
/// The header of the upgrade request with which the agent of a local node offers [`HANDOVER_PATH`].
pub const HANDOVER_HEADER: &str = "socialweb-tunnel-handover";
/// The same for a remote node, whose tunnel outlasts a handover only if the server migrates its link stream.
pub const LINK_HANDOVER_HEADER: &str = "socialweb-link-handover";
/// The request with which a server process that is being replaced sends the agent to its successor.
pub const HANDOVER_PATH: &str = "/handover";
/// The header with which the server offers, and the agent accepts, frames in the data of a `CONNECT` stream. A frame is a
/// big-endian `u16` and that many bytes. A direction that ends without an empty frame has been reset. Without the header,
/// the stream has plain bytes.
pub const FRAMES_HEADER: &str = "socialweb-frames";
/// The header that replaces the query if the URI would be longer than [`MAX_URI_BYTES`].
pub const QUERY_HEADER: &str = "socialweb-query";
/// The longest URI of a request.
pub const MAX_URI_BYTES: usize = 16 << 10;
/// The agent's limit on the headers of a request. The API server accepts 64 KiB, which the encoding of [`ExecOptions`]
/// can make six times as long.
pub const MAX_HEADER_BYTES: u32 = 512 << 10;

/// Options of a log request, the fields of Kubernetes' `PodLogOptions`. Encoded in the query as one
/// parameter `options` holding percent-encoded JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogOptions {
    /// Keep streaming.
    pub follow: bool,
    /// Return the log of the container's previous instance.
    pub previous: bool,
    /// Prefix each line with its RFC 3339 time.
    pub timestamps: bool,
    /// Number of lines to return from the end of the log.
    pub tail_lines: Option<u64>,
    /// Maximum age of the lines, in seconds.
    pub since_seconds: Option<u64>,
    /// Only lines after this RFC 3339 time.
    pub since_time: Option<String>,
    /// Stop after this many bytes.
    pub limit_bytes: Option<u64>,
}

/// Options of an exec or attach, encoded like [`LogOptions`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExecOptions {
    /// The command and its arguments; empty for attach.
    pub command: Vec<String>,
    /// Whether the client sends standard input.
    pub stdin: bool,
    /// Whether the client receives standard output.
    pub stdout: bool,
    /// Whether the client receives standard error.
    pub stderr: bool,
    /// Whether to allocate a terminal.
    pub tty: bool,
}
