//! Flags and subcommands that select and migrate the store.

use clap::{Args, Subcommand};

/// Flags that select the store.
#[derive(Args, Clone, Debug)]
pub(crate) struct StoreFlags {
    /// Use etcd (etcd://HOST,HOST or etcds://...) or PostgreSQL (postgres://USER@HOST/DATABASE). For a password, add
    /// ?password-file=FILE or ?password-env=VARIABLE [default: the embedded store in the state directory]
    // A plain string, because clap would print the password of a value that fails to parse.
    #[arg(
        long = "store",
        id = "store_url",
        value_name = "URL",
        env = "SOCIALWEB_STORE",
        hide_env_values = true,
        help_heading = "Store"
    )]
    pub(crate) url: Option<String>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum StoreCommand {
    /// Copy all data into an empty store, verify the copy and switch to it. All servers must be stopped
    Migrate {
        /// The source: a URL as for `serve --store`, or `embedded` for the store in the state directory
        #[arg(long, value_name = "STORE", default_value = "embedded", help_heading = "Store")]
        from: String,
        /// The target: a URL, or `embedded`
        #[arg(long, value_name = "STORE", help_heading = "Store")]
        to: String,
    },
}
