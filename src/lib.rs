//! The Rust client of quorumd, a sidecar for distributed locks, leader election and configuration.
//!
//! ```no_run
//! use quorumd::client::{AcquireOptions, Client, Error};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Error> {
//!     // The daemon of this host: $QUORUMD_SOCKET, or /run/quorumd/quorumd.sock.
//!     let client = Client::from_env();
//!     let lock = client.lock("migrate", &AcquireOptions::default()).await?;
//!     tokio::select! {
//!         written = client.put("app/schema", "42") => println!("revision {}", written?.revision),
//!         loss = lock.lost() => eprintln!("lost the lock: {}", loss.reason()),
//!     }
//!     lock.release().await?;
//!     Ok(())
//! }
//! ```
//!
//! Start at [`client::Client`]. [`messages`] has the JSON of the HTTP API as Rust types. Only these
//! two modules are supported. To build them without the daemon, turn the default features off and
//! the feature `client` on.

// This package only joins those in the folders beside this file. docs/internals/architecture.md is
// their map.

#[doc(inline)]
pub use quorumd_client::{self as client, messages};

#[doc(hidden)]
pub use {quorumd_base as base, quorumd_support as support};
#[cfg(feature = "daemon")]
#[doc(hidden)]
pub use {
    quorumd_ctl as ctl, quorumd_engine as engine, quorumd_server as server,
    quorumd_supervisor as supervisor,
};
