//! Small helpers for the operating system: durable files, random bytes, text, scripts and times.

mod backoff;
mod directory;
#[cfg(feature = "daemon")]
mod encoding;
#[cfg(feature = "daemon")]
mod file_lock;
mod limited;
#[cfg(feature = "daemon")]
mod private_output;
mod process;
mod random;
mod readable;
mod replace_file;
mod script;
mod text;
mod time;

pub use backoff::Backoff;
pub use directory::{create_directories, sync_name};
#[cfg(feature = "daemon")]
pub use encoding::{NotText, decode_text};
#[cfg(feature = "daemon")]
pub use file_lock::FileLock;
pub use limited::{read_at_most, read_small_file};
#[cfg(feature = "daemon")]
pub use private_output::make_stdout_private;
pub use process::{ProcessStat, kernel_boot_id};
pub use random::{random_bytes, random_u64};
pub use readable::watch_readable;
pub use replace_file::replace_file;
pub use script::script_fault;
pub use text::{is_invisible, without_byte_order_mark};
pub use time::{millis_since_1970, since_1970};
#[cfg(feature = "daemon")]
pub use time::{rfc3339, time_text};
