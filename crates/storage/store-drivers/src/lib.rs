//! The etcd and PostgreSQL drivers of the [`Store`] trait, and migration between stores.
//!
//! Any number of processes can open the same store. Reads and commits go to the server, so they are linearizable across
//! processes. Each process has one change feed, from which it serves its watches. On PostgreSQL, the feed omits the
//! objects that no watch covers.
//!
//! Every call has a timeout, after which it fails with [`Error::Unavailable`]. Reads are retried on the other
//! endpoints. A commit is retried only if it certainly was not applied.

mod backend;
mod demand;
mod etcd;
mod failover;
mod follower;
mod history;
pub mod migrate;
mod options;
mod postgres;
mod remote;
mod tls;
mod url;

pub use options::Options;
pub use url::redact;

use backend::Backend;
use std::sync::Arc;
use store::{Error, Store};
use url::{Driver, StoreUrl};

/// Connects to the store at `url`, and initializes it if it is new.
///
/// ```text
/// etcd://HOST:PORT,HOST:PORT/PREFIX
/// etcds://USER@HOST:PORT/PREFIX?ca-file=FILE&cert-file=FILE&key-file=FILE&password-file=FILE
/// postgres://USER@HOST:PORT/DATABASE?schema=NAME&sslmode=verify-full&sslrootcert=FILE&password-env=VARIABLE
/// ```
///
/// # Errors
/// If the URL is invalid, no endpoint responds, the server rejects the credentials, the store has an unknown format, or
/// it is the source or the unfinished target of a migration. No message contains the password.
pub async fn open(url: &str, options: Options) -> Result<Arc<dyn Store>, Error> {
    let store = remote::Remote::start(connect(url, &options).await?, options).await?;
    migrate::check_complete(&store).await?;
    migrate::check_not_moved(&store).await?;
    Ok(Arc::new(store))
}

/// Opens a further client of an existing store, for a few small requests that must not wait behind those of the first.
/// It has its own connections and commit queue, whose tasks run on the caller's runtime. It has no change feed, so its
/// watches fail.
///
/// # Errors
/// If the URL is invalid, no endpoint responds, or the server refuses the connections.
pub async fn open_without_feed(url: &str) -> Result<Arc<dyn Store>, Error> {
    let options = Options { create: false, ..Options::default() };
    let mut url = parse_url(url)?;
    // A read must not wait behind a commit, which waits for the commits of other clients.
    url.pool_size = Some(2);
    url.has_feed = false;
    let backend = connect_to(&url, &options).await?;
    Ok(Arc::new(remote::Remote::start_without_feed(backend, options).await?))
}

/// Checks the syntax and the parameters of `url`, without connecting.
///
/// # Errors
/// If [`open`] would reject the URL.
pub fn check_url(url: &str) -> Result<(), Error> {
    parse_url(url).map(drop)
}

fn parse_url(url: &str) -> Result<StoreUrl, Error> {
    StoreUrl::parse(url).map_err(|reason| Error::Failed(format!("invalid store URL: {reason}")))
}

async fn connect(url: &str, options: &Options) -> Result<Arc<dyn Backend>, Error> {
    connect_to(&parse_url(url)?, options).await
}

async fn connect_to(url: &StoreUrl, options: &Options) -> Result<Arc<dyn Backend>, Error> {
    Ok(match url.driver {
        Driver::Etcd => Arc::new(etcd::Etcd::connect(url, options).await?),
        Driver::Postgres => Arc::new(postgres::Postgres::connect(url, options).await?),
    })
}
